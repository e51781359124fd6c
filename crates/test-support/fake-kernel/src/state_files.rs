//! State files ([`model::StateFiles`]) in memory.

use std::collections::BTreeMap;

use model::{KernelError, StateFiles};

/// The contents of state files, by directory and name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FakeStateFiles(BTreeMap<(String, String), String>);

impl FakeStateFiles {
    /// Returns one line for each file, for a snapshot.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|((directory, name), text)| format!("state file {directory}/{name} {text:?}"))
    }
}

impl StateFiles for FakeStateFiles {
    fn read(&mut self, directory: &str, name: &str) -> Result<Option<String>, KernelError> {
        Ok(self.0.get(&(directory.to_owned(), name.to_owned())).cloned())
    }

    fn write(&mut self, directory: &str, name: &str, text: &str) -> Result<(), KernelError> {
        self.0.insert((directory.to_owned(), name.to_owned()), text.to_owned());
        Ok(())
    }

    fn remove(&mut self, directory: &str, name: &str) -> Result<(), KernelError> {
        self.0.remove(&(directory.to_owned(), name.to_owned()));
        Ok(())
    }

    fn list(&mut self, directory: &str) -> Result<Vec<String>, KernelError> {
        Ok(self.0.keys().filter(|(at, _)| at == directory).map(|(_, name)| name.clone()).collect())
    }
}
