//! Macros that wrap protobuf messages in the getters and builders of `etcd-client`.

/// Defines structs that are converted from protobuf messages, with a getter for each field.
///
/// A field is `name: kind`, or `name = protobuf_name: kind`. The kinds are `copy<T>`, `text`,
/// `bytes`, `option<T>` and `list<T>`. A trailing `=> take_name` adds a method that moves it out.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident($message:ty) {$(
        $(#[$field_doc:meta])*
        $field:ident $(= $source:ident)?: $kind:ident $(<$item:ty>)? $(=> $take:ident)?,
    )*})*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name {
            $($field: messages!(@type $kind $($item)?),)*
        }

        impl From<$message> for $name {
            fn from(message: $message) -> Self {
                Self { $($field: messages!(@from $kind message $($source)? $field),)* }
            }
        }

        impl $name {$(
            $(#[$field_doc])*
            pub fn $field(&self) -> messages!(@borrowed $kind $($item)?) {
                messages!(@get $kind self.$field)
            }

            messages!(@take [$($take)?] $field $kind $($item)?);
        )*}
    )*};
    (@type copy $item:ty) => { $item };
    (@type text) => { String };
    (@type bytes) => { bytes::Bytes };
    (@type option $item:ty) => { Option<$item> };
    (@type list $item:ty) => { Vec<$item> };
    (@borrowed copy $item:ty) => { $item };
    (@borrowed text) => { &str };
    (@borrowed bytes) => { &[u8] };
    (@borrowed option $item:ty) => { Option<&$item> };
    (@borrowed list $item:ty) => { &[$item] };
    (@from option $message:ident $field:ident $($_:ident)?) => { $message.$field.map(Into::into) };
    (@from list $message:ident $field:ident $($_:ident)?) => {
        $message.$field.into_iter().map(Into::into).collect()
    };
    (@from $kind:ident $message:ident $field:ident $($_:ident)?) => { $message.$field };
    (@get copy $value:expr) => { $value };
    (@get option $value:expr) => { $value.as_ref() };
    (@get $kind:ident $value:expr) => { &$value };
    (@take [] $($_:tt)*) => {};
    (@take [$take:ident] $field:ident $($kind:tt)*) => {
        #[doc = concat!("Moves [`Self::", stringify!($field), "`] out of the response.")]
        pub fn $take(&mut self) -> messages!(@type $($kind)*) {
            std::mem::take(&mut self.$field)
        }
    };
}

/// Like `messages!`, for the response of a `Client` method. Adds the header.
macro_rules! responses {
    ($($method:ident -> $name:ident($message:ty) { $($fields:tt)* })*) => {
        messages! {$(
            #[doc = concat!("The response of [`Client::", stringify!($method), "`].")]
            $name($message) {
                /// The responding member and its revision.
                header: option<super::ResponseHeader> => take_header,
                $($fields)*
            }
        )*}
    };
}

/// Defines the options of a `Client` method. Each builder method sets fields of the request.
macro_rules! options {
    ($($method:ident: $name:ident($request:ty $(, $range:ty)?) {$(
        $(#[$doc:meta])*
        $setter:ident($($argument:ident: $type:ty),*) => $($field:ident = $value:expr),*;
    )*})*) => {$(
        #[doc = concat!("Options for [`Client::", stringify!($method), "`].")]
        #[derive(Clone, Debug, Default)]
        #[must_use]
        pub struct $name {
            request: $request,
            $(range: $range,)?
        }

        impl $name {
            /// Creates the default options.
            pub fn new() -> Self {
                Self::default()
            }
            $(
                $(#[$doc])*
                pub fn $setter(mut self, $($argument: $type),*) -> Self {
                    $(self.request.$field = $value;)*
                    self
                }
            )*
        }
    )*};
}

/// Adds the methods that select a key range to options that have a `KeyRange`.
macro_rules! range_options {
    ($name:ident($request:ty), $with_range:ident) => {
        impl $name {
            /// Selects the keys from the given key up to `end`, which is excluded.
            pub fn $with_range(mut self, end: impl Into<Vec<u8>>) -> Self {
                self.range = KeyRange::Until(end.into());
                self
            }

            /// Selects all keys that start with the given key.
            pub fn with_prefix(mut self) -> Self {
                self.range = KeyRange::Prefix;
                self
            }

            /// Selects the given key and all greater keys.
            pub fn with_from_key(mut self) -> Self {
                self.range = KeyRange::FromKey;
                self
            }

            /// Selects all keys.
            pub fn with_all_keys(mut self) -> Self {
                self.range = KeyRange::All;
                self
            }

            pub(crate) fn into_request(mut self, key: impl Into<Vec<u8>>) -> $request {
                (self.request.key, self.request.range_end) = self.range.bounds(key.into());
                self.request
            }
        }
    };
}

/// Defines a stream of responses, with the `message` method of a gRPC stream.
macro_rules! response_stream {
    ($(#[$doc:meta])* $name:ident($inner:ty) -> $response:ty, $poll:ident, $convert:expr) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub struct $name($inner);

        impl $name {
            /// Returns the next response, or `None` at the end of the stream. Cancel safe.
            ///
            /// # Errors
            /// Returns the member's rejection, or one of the [common errors](crate::Client#errors).
            /// The stream's type describes how it handles an outage.
            pub async fn message(&mut self) -> Result<Option<$response>> {
                futures_util::StreamExt::next(self).await.transpose()
            }
        }

        impl futures_util::Stream for $name {
            type Item = Result<$response>;

            fn poll_next(
                mut self: std::pin::Pin<&mut Self>,
                context: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<Self::Item>> {
                self.0.$poll(context).map_ok($convert)
            }
        }
    };
}
