//! Marks the nftables objects that stem from the releases 0.1.0-alpha and 0.1.0-beta. When an upgrade converts such an
//! object, it adds the words "from an older version" to the object's comment.
//!
//! Those releases created fewer rules than the current release, so CHECK would report missing rules for their networks.
//! The words tell CHECK not to report that.

use crate::kernel_names::tag::{MAX_COMMENT, OwnerTag, TAG_LENGTH, truncate};

/// The words that an upgrade inserts into the comment of an nftables object from 0.1.0-alpha or 0.1.0-beta.
///
/// Do not change the words. The release 0.1.0 inserts the same words, and later releases must recognise the objects
/// that it has marked.
const OUTDATED: &str = " from an older version";

impl OwnerTag {
    /// Marks an nftables object as stemming from 0.1.0-alpha or 0.1.0-beta, by inserting "from an older version" into
    /// its `comment`. The words go after the tag.
    #[must_use]
    pub fn outdated_comment(comment: &str) -> String {
        match comment.split_at_checked(TAG_LENGTH) {
            Some((tag, names)) if !Self::is_outdated(comment) => {
                truncate(format!("{tag}{OUTDATED}{names}"), MAX_COMMENT)
            }
            _ => comment.to_owned(),
        }
    }

    /// Returns whether an nftables object's `comment` has the words of [`OwnerTag::outdated_comment`].
    #[must_use]
    pub fn is_outdated(comment: &str) -> bool {
        comment.get(TAG_LENGTH..).is_some_and(|rest| rest.starts_with(OUTDATED))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_says_once_that_it_is_outdated() {
        let outdated = OwnerTag::outdated_comment(&OwnerTag::shared_comment("web"));
        assert!(outdated.ends_with(" from an older version, net: web"), "{outdated}");
        assert_eq!(
            (OwnerTag::outdated_comment(&outdated), OwnerTag::read(&outdated)),
            (outdated.clone(), Some(OwnerTag::shared("web")))
        );
        assert!(OwnerTag::is_outdated(&outdated) && !OwnerTag::is_outdated(&OwnerTag::shared_comment("web")));
        let longest = OwnerTag::outdated_comment(&OwnerTag::shared_comment(&"x".repeat(200)));
        assert!(longest.len() == 128 && OwnerTag::is_outdated(&longest), "{longest}");
        assert_eq!(OwnerTag::outdated_comment("mine"), "mine");
    }
}
