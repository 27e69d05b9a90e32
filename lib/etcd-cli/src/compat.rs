//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names. `ci/semver.sh` checks that no released name is missing.

#[rustfmt::skip]
pub(crate) mod cobra {
    #[doc(hidden)] pub use crate::cobra::error_messages as mistakes;
    #[doc(hidden)] pub use crate::cobra::PositionalArgs as Take;
    #[doc(hidden)] pub use crate::cobra::CliSpec as Program;
}

#[rustfmt::skip]
pub(crate) mod go {
    #[doc(hidden)] pub use crate::go::GoParseError as Misread;
}

#[rustfmt::skip]
pub(crate) mod go_duration {
    #[doc(hidden)] pub use crate::go::duration::parse_saturating as parse_wait;
    #[doc(hidden)] pub use crate::go::duration::format_nanos as text_of;
}

#[rustfmt::skip]
impl crate::cobra::Arguments {
    #[doc(hidden)] pub fn wait(&self, flag: &str) -> std::time::Duration { self.duration(flag) }
}

#[rustfmt::skip]
impl<R: Copy> crate::cobra::Command<R> {
    #[doc(hidden)] pub fn has(&self, name: &str) -> bool { self.has_subcommand(name) }
    #[doc(hidden)] pub const fn taking(self, positional: crate::cobra::PositionalArgs) -> Self { self.with_positional(positional) }
    #[doc(hidden)] pub const fn with(self, flags: &'static [crate::cobra::Flag]) -> Self { self.with_flags(flags) }
}

#[rustfmt::skip]
impl crate::go::GoParseError {
    #[doc(hidden)] pub fn in_brief(&self) -> &'static str { self.short_reason() }
}
