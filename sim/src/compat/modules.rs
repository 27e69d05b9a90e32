//! The public modules that have released names besides their current ones. Each re-exports its
//! namesake from the layer in which it lives.

/// Re-exports `runtime::budget`.
#[rustfmt::skip]
pub mod budget {
    pub use crate::runtime::budget::*;
    #[doc(hidden)] pub use crate::runtime::budget::events_in as worth;
}

/// Re-exports `search::crash_points`.
#[rustfmt::skip]
pub mod crash_points {
    pub use crate::search::crash_points::*;
    #[doc(hidden)] pub use crate::search::crash_points::SweepResult as Swept;
}

/// Re-exports `runtime::decisions`.
#[rustfmt::skip]
pub mod decisions {
    pub use crate::runtime::decisions::*;
    #[doc(hidden)] pub use crate::runtime::decisions::RandomSources as Chance;
    #[doc(hidden)] pub use crate::runtime::decisions::SOURCES as CHANCES;
    #[doc(hidden)] pub use crate::runtime::decisions::with_random_sources as with_chance;
    #[doc(hidden)] pub use crate::runtime::decisions::Resample as Fresh;
    #[doc(hidden)] pub use crate::runtime::decisions::record_resampled as record_fresh;
}

/// Re-exports `oracle::model`.
#[rustfmt::skip]
pub mod model {
    pub use crate::oracle::model::*;
    #[doc(hidden)] pub use crate::oracle::model::AuthCaller as Who;
}

/// Re-exports `runtime::network`.
#[rustfmt::skip]
pub mod network {
    pub use crate::runtime::network::*;
    #[doc(hidden)] pub use crate::runtime::network::LinkFault as Ill;
    #[doc(hidden)] pub use crate::runtime::network::LinkStatus as Way;
}

/// Re-exports `runtime::record`.
#[rustfmt::skip]
pub mod record {
    pub use crate::runtime::record::*;
    #[doc(hidden)] pub use self::summary as words;
    #[doc(hidden)] pub use crate::runtime::record::EventIndex as Moment;
    #[doc(hidden)] pub use crate::runtime::record::RandomChoice as Draw;
    #[doc(hidden)] pub use crate::runtime::record::EventLocation as Place;
    #[doc(hidden)] pub use crate::runtime::record::EventKind as What;
    #[doc(hidden)] pub use crate::runtime::record::WatchDelivery as Told;
    #[doc(hidden)] pub use crate::runtime::record::DeliveryStatus as Fate;

    /// Re-exports `runtime::record::path`.
    pub mod path {
        pub use crate::runtime::record::path::*;
        #[doc(hidden)] pub use crate::runtime::record::path::PathSubject as Thing;
    }

    /// Re-exports `runtime::record::summary`.
    pub mod summary {
        pub use crate::runtime::record::summary::*;
        #[doc(hidden)] pub use crate::runtime::record::summary::KeyRange as Span;
        #[doc(hidden)] pub use crate::runtime::record::summary::Summary as Told;
        #[doc(hidden)] pub use crate::runtime::record::summary::truncate as short;
        #[doc(hidden)] pub use crate::runtime::record::summary::range_response as found;
    }
}

/// Re-exports `engine::world`.
#[rustfmt::skip]
pub mod world {
    pub use crate::engine::world::*;
    #[doc(hidden)] pub use crate::engine::world::StepKind as Occasion;

    #[cfg(feature = "museum")]
    #[doc(hidden)]
    pub mod named_bugs {
        use quorate_core::internal::bugs::{self, Bug};

        fn active() -> Option<Bug> { bugs::injected().find(|it| it.source().is_none()) }
        pub fn names() -> Vec<&'static str> { Bug::ALL.iter().filter(|it| it.source().is_none()).map(|it| it.id()).collect() }
        pub fn argument() -> String { active().map_or_else(String::new, |it| format!(" --bug {}", it.id())) }
        pub fn inject_globally(name: &str) {
            if let (None, Some(bug)) = (active(), Bug::find(name)) {
                bugs::set_injected(bug, true);
                bugs::share_with_new_threads();
            }
        }
    }
}
