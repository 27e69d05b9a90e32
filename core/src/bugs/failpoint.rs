//! The macro that marks where an injected bug departs from the correct algorithm.

/// Injects a deliberate bug at this statement. The macro expands to nothing unless the `museum`
/// feature (bug injection) is enabled. To read the correct algorithm, ignore the `failpoint!`
/// lines.
///
/// | Form | Effect |
/// |---|---|
/// | `failpoint!(Name if condition => action)` | Runs `action`, such as `return` |
/// | `failpoint!(Name if condition => let x = value)` | Shadows `x` with a wrong value |
/// | `failpoint!(hook module::function(..))` | Calls a function that holds the bug |
/// | `failpoint!(let x = hook module::function(..))` | Shadows `x` with the result of that call |
/// | `failpoint!(return hook module::function(..))` | Returns `x` if that call gives `Some(x)` |
///
/// The `hook` forms are for bugs that need more code. `Name` is a bug in `registry.rs`,
/// and `if condition` is optional. An enabled bug takes effect only if the condition holds, and a
/// counter records each time that it does. The form `uncounted Name => action` skips the counter.
#[cfg(feature = "museum")]
macro_rules! failpoint {
    (hook $($call:tt)+) => {
        $crate::bugs::$($call)+;
    };
    (let $name:ident = hook $($call:tt)+) => {
        let $name = $crate::bugs::$($call)+;
    };
    (return hook $($call:tt)+) => {
        if let Some(result) = $crate::bugs::$($call)+ {
            return result;
        }
    };
    (uncounted $bug:ident => $action:expr) => {
        if $crate::bugs::is_injected($crate::bugs::Bug::$bug) {
            $action;
        }
    };
    ($bug:ident $(if $condition:expr)? => let $name:ident = $value:expr) => {
        let $name = match $($condition &&)? $crate::bugs::triggers($crate::bugs::Bug::$bug) {
            true => $value,
            false => $name,
        };
    };
    ($bug:ident $(if $condition:expr)? => $action:expr) => {
        if $($condition &&)? $crate::bugs::triggers($crate::bugs::Bug::$bug) {
            $action;
        }
    };
}

#[cfg(not(feature = "museum"))]
macro_rules! failpoint {
    ($($ignored:tt)+) => {};
}

pub(crate) use failpoint;
