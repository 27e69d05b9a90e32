//! Generates the runs in which members repair their data.

use super::{Case, SECOND};
use crate::plan::action::Action;
use crate::plan::{Kind, RotTarget, Target, Trigger};

pub(super) fn case(seed: u64) -> Case {
    let mut case = Case::sample(seed);
    let from = Trigger::At(case.options.safety_ns / 2);
    case.options.add_setting(Action::Scrub {
        interval: SECOND / 2,
    });
    case.options
        .add_fault(Kind::Rot(RotTarget::Anywhere), Target::Any, from, 0);
    case
}
