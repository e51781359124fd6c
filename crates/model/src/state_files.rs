//! Files for state that cannot be stored in the kernel.

use crate::KernelError;

/// Files for state that cannot be stored in the kernel: `tuning` saves the previous settings of a link in one.
///
/// Reading a file never returns a part of its new content.
pub trait StateFiles {
    /// Reads a file; `None` if it does not exist.
    ///
    /// # Errors
    /// When it cannot be read.
    fn read(&mut self, directory: &str, name: &str) -> Result<Option<String>, KernelError>;

    /// Writes a file, and creates its directory if that is missing.
    ///
    /// # Errors
    /// When it cannot be written. The previous file still exists then.
    fn write(&mut self, directory: &str, name: &str, text: &str) -> Result<(), KernelError>;

    /// Deletes a file. A file that does not exist is no error.
    ///
    /// # Errors
    /// When it cannot be deleted.
    fn remove(&mut self, directory: &str, name: &str) -> Result<(), KernelError>;

    /// The names of all files in a directory. Empty if the directory does not exist.
    ///
    /// # Errors
    /// When the directory cannot be read.
    fn list(&mut self, directory: &str) -> Result<Vec<String>, KernelError>;
}
