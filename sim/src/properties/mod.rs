//! The properties that the simulator checks. Each has an ID, a description, and the standard name
//! of the anomaly that violates it, such as "Stale read".

mod table;

pub use table::PROPERTIES;

/// A guarantee that the simulator checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Property {
    id: &'static str,
    anomaly: &'static str,
    description: &'static str,
}

impl Property {
    /// Looks up a property by its ID. Returns `None` if no property has that ID. Panics and failed
    /// test assertions are reported with IDs too, but they are not properties, so their IDs also
    /// give `None`.
    pub fn find(id: &str) -> Option<&'static Self> {
        PROPERTIES.iter().find(|property| property.id == id)
    }

    /// The stable ID that scenario files and JSON output use, such as `linearizable.read`.
    pub const fn id(&self) -> &'static str {
        self.id
    }

    /// The usual name of a violation, such as "Stale read".
    pub fn anomaly(&self) -> &'static str {
        self.anomaly
    }

    /// One full sentence that states what must hold.
    pub fn description(&self) -> &'static str {
        self.description
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_property_has_its_own_anomaly_name_and_one_full_sentence() {
        let is_capitalized = |text: &str| text.starts_with(|first: char| first.is_uppercase());
        let mut names = BTreeSet::new();
        for property in PROPERTIES {
            let (id, name, description) = (property.id, property.anomaly, property.description);
            assert!(is_capitalized(name) && !name.ends_with('.'), "{id}: {name}");
            assert!(names.insert(name), "{id}: another property is also {name}");
            let is_sentence = is_capitalized(description)
                && description.ends_with('.')
                && !description.contains(". ");
            assert!(is_sentence, "{id}: {description}");
        }
    }

    #[test]
    fn a_property_is_found_by_its_id() {
        let anomaly = |id| Property::find(id).map(Property::anomaly);
        assert_eq!(anomaly("raft.election-safety"), Some("Split brain"));
        assert_eq!(anomaly("panic"), None);
    }
}
