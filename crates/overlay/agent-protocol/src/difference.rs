//! Compares two definitions of an overlay network, and describes a setting in which they differ.

use std::fmt::Display;

/// A setting that has different values in two definitions of a network. The fields are strings for error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The name of the setting, for example `VNI`.
    pub setting: String,
    /// The setting's value in the first of the two compared network definitions, which is usually this host's.
    pub here: String,
    /// The setting's value in the second of the two compared network definitions, which is usually another host's.
    pub there: String,
}

impl Difference {
    /// Compares two values of a setting. Returns `None` if they are equal.
    pub fn of_values<T: PartialEq + Display>(setting: &str, here: &T, there: &T) -> Option<Self> {
        (here != there).then(|| Self { setting: setting.to_owned(), here: here.to_string(), there: there.to_string() })
    }

    /// Compares two sorted lists. An empty list means that the values are unknown, so it matches every list.
    pub fn of_lists<L>(setting: &str, here: L, there: L) -> Option<Self>
    where
        L: ExactSizeIterator<Item: PartialEq + Display> + Clone,
    {
        if here.len() == 0 || there.len() == 0 || here.clone().eq(there.clone()) {
            return None;
        }
        let [here, there] = [here, there].map(|list| list.map(|item| item.to_string()).collect::<Vec<_>>().join(", "));
        Some(Self { setting: setting.to_owned(), here, there })
    }

    /// Returns the first entry in which two maps differ. `noun` says what an entry is, for example `option`, and
    /// `absent` is shown as the value of a missing entry.
    pub fn of_maps<'a, M, V>(noun: &str, absent: &str, here: M, there: M) -> Option<Self>
    where
        M: IntoIterator<Item = (&'a String, &'a V)> + Copy,
        V: PartialEq + Display + 'a,
    {
        for (name, _) in here.into_iter().chain(there) {
            let entries = [here, there].map(|map| map.into_iter().find(|(key, _)| *key == name));
            if entries[0] != entries[1] {
                let [here, there] =
                    entries.map(|entry| entry.map_or(absent.to_owned(), |(_, value)| value.to_string()));
                return Some(Self { setting: format!("{noun} `{name}`"), here, there });
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn an_empty_list_matches_every_list() {
        assert_eq!(Difference::of_lists("port", [].iter(), [1, 2].iter()), None);
        assert_eq!(Difference::of_lists("port", [1, 2].iter(), [].iter()), None);
        assert_eq!(Difference::of_lists("port", [1, 2].iter(), [1, 3].iter()).unwrap().there, "1, 3");
    }

    #[test]
    fn a_missing_entry_is_a_difference() {
        let options = BTreeMap::from([("icc".to_owned(), false)]);
        let expected = Difference { setting: "key `icc`".into(), here: "not set".into(), there: "false".into() };
        assert_eq!(Difference::of_maps("key", "not set", &BTreeMap::new(), &options), Some(expected));
        assert_eq!(Difference::of_maps("key", "not set", &options, &options), None);
    }
}
