//! Finishes the removals from firewalld's zones that a DEL has left pending, because it was killed or could not reach
//! firewalld. The module [`zones`](super::zones) stores these removals.

use model::KernelError;
use system::lock::lock_zone_member;

use crate::errors::Errors;
use crate::firewall::host::HostFirewall;
use crate::foreign::firewalld::Member;
use crate::foreign::zones::{IfUnreachable, leaving_members, remove_member};

impl HostFirewall {
    /// Returns the subnets and interfaces that still have to be removed from a firewalld zone.
    pub fn pending_zone_removals(&mut self) -> Result<Vec<String>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        Ok(leaving_members(nft)?.iter().map(Member::name).collect())
    }

    /// Carries out the [pending removals](Self::pending_zone_removals), and returns their subnets and interfaces. The
    /// caller should not hold the host lock, because firewalld can be slow.
    ///
    /// # Errors
    /// If firewalld cannot be reached, or refuses a removal. That removal then stays pending.
    pub fn finish_zone_removals(&mut self) -> Result<Vec<String>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        let mut removed = Vec::new();
        let mut errors = Errors::default();
        for member in leaving_members(nft)? {
            let _lock = lock_zone_member(&member.name())?;
            // A DEL may have removed the member while this process waited for the lock.
            if leaving_members(nft)?.contains(&member) {
                errors.add(remove_member(nft, &member, IfUnreachable::Fail));
                removed.push(member.name());
            }
        }
        errors.into_result().map(|()| removed)
    }
}
