//! Skips work that this process has done already, as long as the ruleset has not changed.
//!
//! This needs the [`cache`], and holds only for work whose outcome depends on nothing but the ruleset.

use model::KernelError;

use crate::wire::cache;
use crate::wire::socket::Nft;

impl Nft {
    /// Runs `task`, unless the task called `name` has run in this generation.
    pub fn once_per_generation(
        &mut self,
        name: &str,
        task: impl FnOnce(&mut Self) -> Result<(), KernelError>,
    ) -> Result<(), KernelError> {
        self.compare_once(name, |nft| task(nft).map(|()| Vec::new())).map(drop)
    }

    /// Returns the differences that `compare` finds. Skips the call if the comparison called `name` has found none in
    /// this generation.
    pub fn compare_once(
        &mut self,
        name: &str,
        compare: impl FnOnce(&mut Self) -> Result<Vec<String>, KernelError>,
    ) -> Result<Vec<String>, KernelError> {
        if !self.has_cache {
            return compare(self);
        }
        let name = name.to_owned();
        let generation = self.generation()?;
        if cache::TASKS.find(&name, generation).is_some() {
            return Ok(Vec::new());
        }
        let differences = compare(self)?;
        if differences.is_empty() {
            cache::TASKS.insert(name, generation, Vec::new().into());
        }
        Ok(differences)
    }
}
