//! The trait through which plugins read and write files.

use crate::KernelError;

/// Access to the files in which plugins keep state that they cannot store in the kernel. For example, the plugin
/// `tuning` saves a link's previous settings in such a file.
///
/// Writes are atomic: a reader never sees a partly written file.
pub trait StateFiles {
    /// Reads a file; `None` if it does not exist.
    fn read(&mut self, directory: &str, name: &str) -> Result<Option<String>, KernelError>;

    /// Writes a file, and creates its directory if that is missing.
    ///
    /// # Errors
    /// If writing fails, the previous file stays intact.
    fn write(&mut self, directory: &str, name: &str, text: &str) -> Result<(), KernelError>;

    /// Deletes a file. A file that does not exist is not an error.
    fn remove(&mut self, directory: &str, name: &str) -> Result<(), KernelError>;

    /// Returns the names of all files in a directory. Empty if the directory does not exist.
    fn list(&mut self, directory: &str) -> Result<Vec<String>, KernelError>;
}
