//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names.
//!
//! Rust ignores `#[deprecated]` on a `pub use`. The aliases that remain in that form need it: a
//! type alias cannot name a trait or a module, call a tuple constructor, or import enum variants.

#[rustfmt::skip]
pub(crate) mod cobra {
    #[doc(hidden)] pub use crate::cobra::error_messages as mistakes;
    #[doc(hidden)] pub use crate::cobra::PositionalArgs as Take;
    #[doc(hidden)] #[deprecated = "use `CliSpec`"] pub type Program<R> = crate::cobra::CliSpec<R>;
}

#[rustfmt::skip]
pub(crate) mod go {
    #[doc(hidden)] #[deprecated = "use `GoParseError`"] pub type Misread = crate::go::GoParseError;
}

#[rustfmt::skip]
pub(crate) mod go_duration {
    #[doc(hidden)] #[deprecated = "use `parse_saturating`"] pub fn parse_wait(text: &str) -> Result<std::time::Duration, crate::go::GoParseError> { crate::go::duration::parse_saturating(text) }
    #[doc(hidden)] #[deprecated = "use `format_nanos`"] pub fn text_of(nanoseconds: i64) -> String { crate::go::duration::format_nanos(nanoseconds) }
}

#[rustfmt::skip]
impl crate::cobra::Arguments {
    #[doc(hidden)] #[deprecated = "use `duration`"] pub fn wait(&self, flag: &str) -> std::time::Duration { self.duration(flag) }
}

#[rustfmt::skip]
impl<R: Copy> crate::cobra::Command<R> {
    #[doc(hidden)] #[deprecated = "use `has_subcommand`"] pub fn has(&self, name: &str) -> bool { self.has_subcommand(name) }
    #[doc(hidden)] #[deprecated = "use `with_positional`"] pub const fn taking(self, positional: crate::cobra::PositionalArgs) -> Self { self.with_positional(positional) }
    #[doc(hidden)] #[deprecated = "use `with_flags`"] pub const fn with(self, flags: &'static [crate::cobra::Flag]) -> Self { self.with_flags(flags) }
}

#[rustfmt::skip]
impl crate::go::GoParseError {
    #[doc(hidden)] #[deprecated = "use `short_reason`"] pub fn in_brief(&self) -> &'static str { self.short_reason() }
}
