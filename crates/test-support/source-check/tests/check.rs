//! The checks, on small crates in a temporary directory.

#![expect(clippy::unwrap_used, reason = "a panic shows the line where the test failed")]

use std::fs;

/// The problems of a crate with these files in `src`.
fn problems(files: &[(&str, &str)]) -> Vec<String> {
    let root = tempfile::tempdir().unwrap();
    for (name, source) in files {
        let path = root.path().join("src").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, source).unwrap();
    }
    source_check::check(root.path()).unwrap()
}

/// The problems of a crate in which `net/link.rs` has this source, and `net/route.rs` imports it.
fn problems_with_link(source: &str) -> Vec<String> {
    problems(&[
        ("lib.rs", "mod net; pub use net::Route; pub use net::route::add as add_route;"),
        ("net/mod.rs", "mod link; pub mod route; pub use route::Route; pub struct Shared; fn f() { link::create() }"),
        ("net/route.rs", "use super::link::Link; pub struct Route(Link); pub fn add() {}"),
        ("net/link.rs", &format!("pub struct Link; pub fn create() {{}} {source}")),
    ])
}

#[test]
fn a_cycle_is_found_through_every_form_of_a_path() {
    for source in [
        "use crate::net::route::Route;",
        "use super::route::Route;",
        "use super::{Shared, route::{self, Route as Way}};",
        "use super::route::{self}; fn f() { route::add() }",
        "use super::route as other; fn f() { other::add() }",
        "use super::route::*; fn f() { add() }",
        "use super::*; fn f(_: Route) {}",
        "fn f() { use super::route::add; }",
        "fn f(_: Vec<crate::net::route::Route>) {}",
        "fn f() { assert!(matches!(x, super::route::Route(_))) }",
        "fn f() { Thing { ..super::route::add() } }",
        "mod inner { use super::super::route::Route; }",
        "#[cfg(test)] mod tests; use super::Route;",
        // Re-exports of the parent and of the root.
        "use super::Route;",
        "use crate::Route;",
        "fn f() { crate::add_route() }",
    ] {
        let problems = problems_with_link(source);
        assert_eq!(problems.len(), 1, "{source}");
        assert!(problems[0].contains("src/net/link.rs -> src/net/route.rs: "), "{source}: {}", problems[0]);
        assert!(problems[0].ends_with("src/net/route.rs -> src/net/link.rs: Link"), "{source}: {}", problems[0]);
    }
}

#[test]
fn tests_comments_other_crates_and_items_of_the_parent_make_no_cycle() {
    for source in [
        "#[cfg(test)] mod tests { use crate::Route; }",
        "#[cfg(test)] use crate::{Route, add_route};",
        "/// See [`crate::Route`].\nconst NAME: &str = \"crate::Route\";",
        "use model::route::Route;",
        "use super::Shared;",
        "use super::route::*; fn f() { other.add() }",
    ] {
        assert_eq!(problems_with_link(source), [""; 0], "{source}");
    }
}

#[test]
fn a_long_cycle_is_reported_once_without_the_files_that_lead_to_it() {
    let problems = problems(&[
        ("main.rs", "mod a; mod b; mod c; mod d;"),
        ("a.rs", "pub struct A(crate::b::B);"),
        ("b.rs", "pub struct B(crate::c::C);"),
        ("c.rs", "pub struct C(Box<crate::a::A>);"),
        ("d.rs", "pub struct D(crate::a::A);"),
    ]);
    assert!(
        matches!(&problems[..], [cycle] if cycle.contains("of 3 files") && !cycle.contains("d.rs")),
        "{problems:?}"
    );
}

#[test]
fn a_long_comment_line_is_reported_if_it_can_be_wrapped() {
    let (words, word) = ("word ".repeat(30), "x".repeat(130));
    let lines = [
        format!("//! {words}"),
        format!("    // {words}"),
        format!("/// é {}", &word[..114]),
        format!("/// é {}", &word[..115]),
        format!("/// <https://example.org/{word}>"),
        format!("/// [text]: https://example.org/{word}"),
        format!("/// | {words} |"),
        format!("/// ```\n/// {words}\n/// ```"),
        format!("/// {words}"),
        format!("const TEXT: &str = \"{words}\";"),
    ];
    let expected = [1, 2, 4, 11].map(|line| format!("src/lib.rs:{line}: wrap the comment at 120 columns"));
    assert_eq!(problems(&[("lib.rs", &lines.join("\n"))]), expected);
}

#[test]
fn a_module_that_re_exports_an_item_is_imported_with_it() {
    let problems = problems(&[
        ("lib.rs", "mod runtime; mod store;"),
        ("runtime.rs", "pub struct Runtime(crate::store::File);"),
        ("store.rs", "mod file; pub use file::File; fn open(_: crate::runtime::Runtime) {}"),
        ("store/file.rs", "pub struct File;"),
    ]);
    assert!(matches!(&problems[..], [cycle] if cycle.contains("src/runtime.rs -> src/store.rs: File")), "{problems:?}");
}

/// The problems of a crate with this function body, and a function `set` with a `bool` parameter.
fn problems_with_body(body: &str) -> Vec<String> {
    problems(&[("lib.rs", &format!("fn set(name: &str, is_up: bool) {{}}\nfn f() {{ {body} }}"))])
}

#[test]
fn dense_statements_are_found_with_their_line() {
    for (body, advice) in [
        ("let (a, b) = (x(), y());", "write one `let` for each value"),
        ("let [a, b]: [u8; 2] = [1, 2];", "write one `let` for each value"),
        ("(a, b) = (1, 2);", "write one assignment for each value"),
        ("link.filter(|_| is_root());", "write the condition in `filter` as an `if`"),
        ("all.extend(is_up.then(read).transpose()?);", "write the condition in `extend` as an `if`"),
        ("link::set(name, true);", "replace the bool parameter of `set` by an enum"),
        ("vec![link.set(name, false)];", "replace the bool parameter of `set` by an enum"),
    ] {
        assert_eq!(problems_with_body(body), [format!("src/lib.rs:2: {advice}")], "{body}");
    }
}

#[test]
fn plain_statements_and_test_code_pass() {
    for body in [
        "let (host, port) = split(address);",
        "let (Some(a), Some(b)) = (a, b) else { return };",
        "links.filter(|link| link.is_up);",
        "set(name, is_up); cell.set(true); socket.set_nonblocking(true);",
        "#[cfg(test)] fn test() { let (a, b) = (1, 2); }",
    ] {
        assert_eq!(problems_with_body(body), [""; 0], "{body}");
    }
}

#[test]
fn a_pronoun_for_a_noun_is_found_across_lines() {
    let page = "The MTU is that of eth0.";
    let found = problems(&[("lib.rs", "//! Those\n//! of the host."), ("page.md", page)]);
    let expected =
        ["src/lib.rs:2: repeat the noun instead of `those of`", "src/page.md:1: repeat the noun instead of `that of`"];
    assert_eq!(found, expected);
}

#[test]
fn a_directory_may_have_twenty_modules() {
    let names: Vec<String> = (1..=20).map(|number| format!("m{number}.rs")).collect();
    let mut files: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "")).collect();
    files.extend([("lib.rs", ""), ("m1/child.rs", "")]);
    assert_eq!(problems(&files), [""; 0]);

    files.push(("group/mod.rs", ""));
    assert_eq!(problems(&files), ["src: group the 21 modules, so that at most 20 are here"]);
}
