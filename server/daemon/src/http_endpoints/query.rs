//! Parses URL query strings in the `application/x-www-form-urlencoded` format.

/// Returns the decoded values of the parameter `name`, in order.
pub fn values(query: Option<&str>, name: &str) -> Vec<String> {
    form_urlencoded::parse(query.unwrap_or_default().as_bytes())
        .filter(|(key, _)| key == name)
        .map(|(_, value)| value.into_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_decoded_and_kept_in_order() {
        let query = Some("a=1&b&exclude=NO%53PACE&exclude=x+y&a=2&%61=3&bad=%zz&bad=%ff");
        assert_eq!(values(query, "a"), ["1", "2", "3"]);
        assert_eq!(values(query, "b"), [""]);
        assert_eq!(values(query, "exclude"), ["NOSPACE", "x y"]);
        assert_eq!(values(query, "bad"), ["%zz", "\u{fffd}"]);
        assert!(values(None, "a").is_empty());
    }
}
