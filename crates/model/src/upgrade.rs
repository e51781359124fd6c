//! Adds the words "from an older version" to the comments of nftables objects that an upgrade has taken over from the
//! releases 0.1.0-alpha and 0.1.0-beta.
//!
//! Those releases created fewer rules. So if a network's comments have these words, CHECK does not report that the
//! network lacks rules.

use crate::owner::tag::{MAX_COMMENT, OwnerTag, TAG_LENGTH, truncate};

/// The words in a firewall comment that mark the object as taken over from an earlier release. They follow the
/// comment's leading hashes (the tag). Do not change the words: 0.1.0 writes them, too.
const OUTDATED: &str = " from an older version";

impl OwnerTag {
    /// Inserts the words "from an older version" into a firewall comment, after the hashes that identify the network
    /// and the attachment.
    #[must_use]
    pub fn outdated_comment(comment: &str) -> String {
        match comment.split_at_checked(TAG_LENGTH) {
            Some((tag, names)) if !Self::is_outdated(comment) => {
                truncate(format!("{tag}{OUTDATED}{names}"), MAX_COMMENT)
            }
            _ => comment.to_owned(),
        }
    }

    /// Returns whether a firewall comment has the words "from an older version" ([`OwnerTag::outdated_comment`]).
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
