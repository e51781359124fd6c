//! Checks the project's sources and documents against the style rules that rustfmt and clippy do not cover.
//! `make check` runs these checks.
//!
//! | module | reports |
//! |---|---|
//! | `cycles` | import cycles between the files of a crate |
//! | `directories` | directories with too many modules |
//! | `statements` | a `let` that sets several values at once |
//! | `statements` | a condition hidden in a call like `list.extend(condition.then(…))`, instead of an `if` |
//! | `statements` | `true` or `false` as an argument, where an enum would be clearer |
//! | `comments` | comment lines that are too long |
//! | `words` | the pronouns `that of` and `those of` in comments and documents, instead of a repeated noun |

#![forbid(unsafe_code)]

mod comments;
mod cycles;
mod directories;
mod files;
mod modules;
mod statements;
mod words;

use std::io;
use std::path::Path;

use files::SourceFile;
use modules::Crate;
use statements::BoolParameters;

/// A line that breaks a rule.
struct Violation {
    line: usize,
    /// How to correct the line.
    advice: String,
}

impl Violation {
    fn new(line: usize, advice: impl Into<String>) -> Self {
        Self { line, advice: advice.into() }
    }

    fn describe(&self, file: &SourceFile) -> String {
        format!("{}:{}: {}", file.path.display(), self.line, self.advice)
    }
}

/// Checks all files below `root`, and returns a message for each problem.
pub fn check(root: &Path) -> io::Result<Vec<String>> {
    let files = files::read_all(root)?;

    let mut problems = check_prose(&files);
    problems.extend(check_statements(&files)?);
    let rust_files = files.iter().filter(|file| file.is_rust());
    problems.extend(directories::check(rust_files.map(|file| file.path.as_path())));
    for file in &files {
        let is_test = file.path.iter().any(|name| name == "tests");
        if file.is_crate_root() && !is_test {
            problems.extend(cycles::describe(&Crate::read(root, &file.path)?.imports()));
        }
    }
    Ok(problems)
}

/// Runs the checks of the modules `words` and `comments`, and returns a message for each problem.
fn check_prose(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files {
        let mut violations = words::find_pronouns(&file.path, &file.text);
        if file.is_rust() {
            for line in comments::long_lines(&file.text) {
                violations.push(Violation::new(line, format!("wrap the comment at {} columns", comments::MAX_COLUMNS)));
            }
        }
        problems.extend(violations.iter().map(|violation| violation.describe(file)));
    }
    problems
}

/// Runs the checks of the module `statements`, and returns a message for each problem.
fn check_statements(files: &[SourceFile]) -> io::Result<Vec<String>> {
    // First collect the `bool` parameters of all functions, because a call may be in a different file than its
    // function.
    let mut parsed_files = Vec::new();
    let mut bool_parameters = BoolParameters::default();
    for file in files.iter().filter(|file| file.is_product_code()) {
        let syntax = syn::parse_file(&file.text).map_err(|error| {
            io::Error::other(Violation::new(error.span().start().line, error.to_string()).describe(file))
        })?;
        bool_parameters.add_file(&syntax);
        parsed_files.push((file, syntax));
    }

    let mut problems = Vec::new();
    for (file, syntax) in &parsed_files {
        let violations = statements::check(syntax, &bool_parameters);
        problems.extend(violations.iter().map(|violation| violation.describe(file)));
    }
    Ok(problems)
}
