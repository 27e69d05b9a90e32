//! The macro that marks where an injected bug departs from the correct algorithm.

/// Injects a bug at this statement. Without the `museum` feature it expands to nothing, so skip
/// these lines to read the correct algorithm.
///
/// | Form | Effect |
/// |---|---|
/// | `failpoint!(Name if condition => action)` | Runs `action`, such as `return` |
/// | `failpoint!(Name if condition => let x = value)` | Shadows `x` with a wrong value |
/// | `failpoint!(hook module::function(..))` | Calls a longer bug in a submodule of `museum` |
/// | `failpoint!(let x = hook module::function(..))` | Shadows `x` with the result of that call |
/// | `failpoint!(return hook module::function(..))` | Returns `x` if that call gives `Some(x)` |
///
/// `Name` is a variant of [`Bug`](super::Bug), and `if condition` is optional. The bug triggers,
/// and the trigger is counted, only where the condition holds. `uncounted Name => action` does not
/// count a trigger.
#[cfg(feature = "museum")]
macro_rules! failpoint {
    (hook $($call:tt)+) => {
        $crate::museum::$($call)+;
    };
    (let $name:ident = hook $($call:tt)+) => {
        let $name = $crate::museum::$($call)+;
    };
    (return hook $($call:tt)+) => {
        if let Some(result) = $crate::museum::$($call)+ {
            return result;
        }
    };
    (uncounted $bug:ident => $action:expr) => {
        if $crate::museum::planted($crate::museum::Bug::$bug) {
            $action;
        }
    };
    ($bug:ident $(if $condition:expr)? => let $name:ident = $value:expr) => {
        let $name = match $($condition &&)? $crate::museum::strikes($crate::museum::Bug::$bug) {
            true => $value,
            false => $name,
        };
    };
    ($bug:ident $(if $condition:expr)? => $action:expr) => {
        if $($condition &&)? $crate::museum::strikes($crate::museum::Bug::$bug) {
            $action;
        }
    };
}

#[cfg(not(feature = "museum"))]
macro_rules! failpoint {
    ($($ignored:tt)+) => {};
}

pub(crate) use failpoint;
