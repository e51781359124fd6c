//! Finds out which source files of a crate import which other files, for the check against import cycles.
//!
//! In this file, a *path* is a Rust path such as `crate::a::B`. [`Crate::read`] collects the paths that each module
//! mentions. [`Crate::imports`] then follows each path, through any re-exports, to the file that defines the item.
//!
//! The source is read as tokens, not as a syntax tree, so paths in the arguments of macros are found, too. Items with
//! `#[cfg(test)]` are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::cycles::Imports;

/// The keywords that are followed by the name of a new item.
const ITEM_KEYWORDS: [&str; 8] = ["const", "enum", "fn", "static", "struct", "trait", "type", "union"];
/// The longest chain of re-exports that is followed to resolve a name. Without a limit, the search would never end if
/// two modules import each other with `use …::*`.
const MAX_REEXPORTS: usize = 8;

/// A Rust path, split at `::`. For example, `a::b::C` is `["a", "b", "C"]`.
type Segments = Vec<String>;
/// The names that were visited while Rust paths were resolved. Each name comes with the index of the module that
/// defines or re-exports it.
type Trail<'a> = Vec<(usize, &'a str)>;

/// What a Rust path such as `a::b` refers to.
enum Target {
    /// The module with this index in `Crate::modules`.
    Module(usize),
    Item,
}

/// The names that one module defines, imports and mentions. Modules refer to each other by their index in
/// `Crate::modules`.
#[derive(Default)]
struct Module {
    file: PathBuf,
    /// Index of the parent. The root is its own parent.
    parent: usize,
    children: BTreeMap<String, usize>,
    /// The names of the items that this module defines.
    items: BTreeSet<String>,
    /// The names that this module imports with `use`, each with the path that it stands for.
    uses: BTreeMap<String, Segments>,
    /// The paths of this module's glob imports: `a::b` for `use a::b::*`.
    globs: Vec<Segments>,
    /// The Rust paths that this module mentions in its code and in its `use` declarations.
    paths: Vec<Segments>,
}

/// The modules of a crate. The first one is its root.
pub(crate) struct Crate<'a> {
    workspace: &'a Path,
    modules: Vec<Module>,
}

impl<'a> Crate<'a> {
    /// Reads the crate whose root module is in `file`, relative to `workspace`.
    pub(crate) fn read(workspace: &'a Path, file: &Path) -> io::Result<Self> {
        let mut this = Self { workspace, modules: vec![Module { file: file.to_owned(), ..Module::default() }] };
        this.scan(0, file.parent().unwrap_or(file), this.tokenize(file)?)?;
        Ok(this)
    }

    /// Returns, for each file, the files that it imports. Using a re-exported item counts as importing two files: the
    /// file with the re-export, and the file that defines the item.
    ///
    /// If a module uses an item of its parent or of another ancestor, that does not count as an import: the module is
    /// considered a part of its ancestors.
    pub(crate) fn imports(&self) -> Imports<'_> {
        let mut imports = Imports::new();
        for (index, module) in self.modules.iter().enumerate() {
            let mut trail = Trail::new();
            for path in &module.paths {
                if let Some(Target::Module(target)) = self.resolve(index, path, MAX_REEXPORTS, &mut trail) {
                    // The path names a whole module. Record that under the name `self`, as in `use a::{self}`.
                    trail.push((target, "self"));
                }
            }

            for (target, name) in trail {
                let file = &self.modules[target].file;
                if !self.is_part_of(index, file) {
                    imports.entry(&module.file).or_default().entry(file).or_default().insert(name);
                }
            }
        }
        imports
    }

    /// Whether a module, or one of its ancestors, is in `file`.
    fn is_part_of(&self, index: usize, file: &Path) -> bool {
        let module = &self.modules[index];
        module.file == file || (index != 0 && self.is_part_of(module.parent, file))
    }

    fn tokenize(&self, file: &Path) -> io::Result<TokenStream> {
        let tokens = fs::read_to_string(self.workspace.join(file))
            .and_then(|source| source.parse().map_err(|error| io::Error::other(format!("{error}"))));
        tokens.map_err(|error| io::Error::other(format!("{}: {error}", file.display())))
    }

    /// Scans `tokens`, which are all or part of the source of `module`, and records the items, imports, paths and
    /// submodules in them. `directory` is where the files of the submodules are.
    fn scan(&mut self, module: usize, directory: &Path, tokens: TokenStream) -> io::Result<()> {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut rest = &tokens[..];
        while let [token, tail @ ..] = rest {
            rest = match (token, tail) {
                (TokenTree::Punct(_), [attribute, item @ ..]) if is_punct(token, '#') && is_cfg_test(attribute) => {
                    skip_item(item)
                }
                (TokenTree::Group(group), _) => {
                    self.scan(module, directory, group.stream())?;
                    tail
                }
                (TokenTree::Ident(word), [TokenTree::Ident(name), body, tail @ ..]) if word == "mod" => {
                    self.add_child(module, directory, name.to_string(), body)?;
                    tail
                }
                // A `use` declaration. The guard excludes the `use<…>` in `impl Trait + use<…>`, which imports nothing.
                (TokenTree::Ident(word), [next, ..]) if word == "use" && !is_punct(next, '<') => {
                    let end = tail.iter().position(|token| is_punct(token, ';')).unwrap_or(tail.len());
                    self.modules[module].add_use(Vec::new(), &tail[..end]);
                    &tail[end..]
                }
                (TokenTree::Ident(word), [TokenTree::Ident(name), ..])
                    if ITEM_KEYWORDS.iter().any(|key| word == key) =>
                {
                    self.modules[module].items.insert(name.to_string());
                    tail
                }
                (TokenTree::Ident(_), _) => {
                    let (path, tail) = split_path(rest);
                    // Record the path if it can refer to another file:
                    //
                    // - It contains `::`.
                    // - It is a single word that is capitalized or is called as a function. Such a word may come from a
                    //   glob import.
                    //
                    // Skip any other single word, which is usually a variable. This loses no name that a `use`
                    // declaration imports explicitly, because the declaration itself is recorded.
                    let is_function =
                        starts_with_arguments(tail) && !self.modules[module].children.contains_key(&path[0]);
                    if path.len() > 1 || path[0].starts_with(char::is_uppercase) || is_function {
                        self.modules[module].paths.push(path);
                    }
                    tail
                }
                // Skip the field or method name in `value.name`. Do not skip a name that is followed by `::`, as in the
                // range `0..limits::MAX`, because such a name begins a path.
                (_, [TokenTree::Ident(_), after @ ..]) if is_punct(token, '.') && !starts_with_colons(after) => after,
                _ => tail,
            };
        }
        Ok(())
    }

    /// Reads the module `mod name;` or `mod name { … }`.
    fn add_child(&mut self, parent: usize, directory: &Path, name: String, body: &TokenTree) -> io::Result<()> {
        let directory = directory.join(&name);
        let (file, tokens) = if let TokenTree::Group(body) = body {
            (self.modules[parent].file.clone(), body.stream())
        } else {
            let beside = directory.with_extension("rs");
            let file = if self.workspace.join(&beside).exists() { beside } else { directory.join("mod.rs") };
            let tokens = self.tokenize(&file)?;
            (file, tokens)
        };

        let child = self.modules.len();
        self.modules[parent].children.insert(name, child);
        self.modules.push(Module { file, parent, ..Module::default() });
        self.scan(child, &directory, tokens)
    }

    /// Returns the module or item that the Rust path `path` refers to when it is written in the module `index`. Returns
    /// `None` if the path cannot be resolved within this crate.
    ///
    /// Follows at most `hops` re-exports. Adds to `trail` each re-export that it follows, and the item that it finds.
    fn resolve<'s>(
        &'s self,
        mut index: usize,
        path: &'s [String],
        hops: usize,
        trail: &mut Trail<'s>,
    ) -> Option<Target> {
        for (position, segment) in path.iter().enumerate() {
            index = match segment.as_str() {
                "crate" => 0,
                "self" => index,
                "super" => self.modules[index].parent,
                name => match self.modules[index].children.get(name) {
                    // A submodule and an imported function can have the same name: `mod add; pub use add::add;`. Take
                    // `add` to be the submodule if more segments follow, as in `add::X`. As the last segment of a path,
                    // it is the function.
                    Some(child) if position + 1 < path.len() || !self.modules[index].uses.contains_key(name) => *child,
                    _ => match self.look_up(index, name, hops, trail)? {
                        Target::Module(module) => module,
                        Target::Item => return Some(Target::Item),
                    },
                },
            };
        }
        Some(Target::Module(index))
    }

    /// Returns what `name` refers to in the module `index`. Returns `None` if the name is not defined in this crate, or
    /// if finding the definition takes more than `hops` lookups. Each re-export on the way takes one.
    fn look_up<'s>(&'s self, index: usize, name: &'s str, hops: usize, trail: &mut Trail<'s>) -> Option<Target> {
        let module = &self.modules[index];
        let hops = hops.checked_sub(1)?;
        if let Some(path) = module.uses.get(name) {
            trail.push((index, name));
            return self.resolve(index, path, hops, trail);
        }
        if let Some(child) = module.children.get(name) {
            return Some(Target::Module(*child));
        }
        if module.items.contains(name) {
            trail.push((index, name));
            return Some(Target::Item);
        }
        module.globs.iter().find_map(|glob| match self.resolve(index, glob, hops, trail)? {
            Target::Module(source) => self.look_up(source, name, hops, trail),
            Target::Item => None,
        })
    }
}

impl Module {
    /// Records the imports of a `use` declaration. `tree` is the part that remains to be parsed, and `path` has the
    /// segments that precede it.
    ///
    /// The function calls itself for each item in braces. For the first item of `use a::{b::C, D}`, `path` is `a`, and
    /// `tree` is `b::C`.
    fn add_use(&mut self, mut path: Segments, tree: &[TokenTree]) {
        let (segments, rest) = split_path(tree);
        path.extend(segments.into_iter().filter(|segment| segment != "self"));
        let name = match rest {
            [.., TokenTree::Group(group)] => {
                let trees: Vec<TokenTree> = group.stream().into_iter().collect();
                for tree in trees.split(|token| is_punct(token, ',')).filter(|tree| !tree.is_empty()) {
                    self.add_use(path.clone(), tree);
                }
                return;
            }
            [.., star] if is_punct(star, '*') => return self.globs.push(path),
            [_as, alias] => alias.to_string(),
            _ => path.last().cloned().unwrap_or_default(),
        };
        self.uses.insert(name, path.clone());
        self.paths.push(path);
    }
}

/// Parses the Rust path at the start of `tokens`, such as `a::b::c`. Returns its segments and the remaining tokens.
fn split_path(mut tokens: &[TokenTree]) -> (Segments, &[TokenTree]) {
    let mut path = Vec::new();
    while let [TokenTree::Ident(segment), rest @ ..] = tokens {
        path.push(segment.to_string());
        if !starts_with_colons(rest) {
            return (path, rest);
        }
        tokens = &rest[2..];
    }
    (path, tokens)
}

/// Skips the item at the start of `tokens`, up to the first `;` or `{ … }`, and returns the remaining tokens.
fn skip_item(tokens: &[TokenTree]) -> &[TokenTree] {
    let end = tokens.iter().position(|token| {
        is_punct(token, ';') || matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
    });
    end.map_or(&[], |end| &tokens[end + 1..])
}

fn is_cfg_test(attribute: &TokenTree) -> bool {
    attribute.to_string().replace(' ', "") == "[cfg(test)]"
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

fn starts_with_colons(tokens: &[TokenTree]) -> bool {
    matches!(tokens, [first, second, ..] if is_punct(first, ':') && is_punct(second, ':'))
}

fn starts_with_arguments(tokens: &[TokenTree]) -> bool {
    matches!(tokens, [TokenTree::Group(group), ..] if group.delimiter() == Delimiter::Parenthesis)
}
