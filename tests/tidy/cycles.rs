//! Finds groups of source files that import each other.
//!
//! An import is a path that starts with `crate`, `super` or `self`, outside of a file's tests. A
//! name that a `mod.rs` only re-exports counts for the file that defines it.

use std::collections::{BTreeMap, BTreeSet};

use super::{code, each, names};

/// Most files in one cycle. A reader must keep all of them in mind at once.
const CYCLE_FILES_MAX: usize = 5;

/// The code of each module, by its path from `crate`.
type Modules = BTreeMap<Vec<String>, String>;

/// Lists the paths in `text`, with the braces of `use` expanded.
fn paths(text: &str) -> Vec<Vec<String>> {
    let (mut found, mut prefixes, mut path) = (Vec::new(), Vec::new(), String::new());
    for letter in text.chars() {
        if letter.is_alphanumeric() || letter == '_' || letter == ':' {
            path.push(letter);
        } else if letter == '{' && path.ends_with("::") {
            prefixes.push(std::mem::take(&mut path));
        } else {
            if !path.is_empty() {
                let whole = prefixes.concat() + &std::mem::take(&mut path);
                found.push(whole.split("::").map(str::to_owned).collect());
            }
            if letter == '}' {
                prefixes.pop();
            }
        }
    }
    found
}

/// Returns the module that defines `path`, as written in the module `from`.
fn resolve(modules: &Modules, from: &[String], path: &[String]) -> Option<Vec<String>> {
    if path.len() < 2 || !["crate", "super", "self"].contains(&path[0].as_str()) {
        return None;
    }
    let mut module = from.to_vec();
    for name in path {
        let child = |name: &str| [&module[..], &[name.to_owned()]].concat();
        match name.as_str() {
            "self" => {}
            "crate" => module.clear(),
            "super" => drop(module.pop()),
            _ if modules.contains_key(&child(name)) => module = child(name),
            _ => {
                let statements = modules.get(&module)?.split(';');
                let imports = statements.filter_map(|statement| statement.split_once("use "));
                let origin = imports
                    .filter(|(_, import)| names(import, name))
                    .filter_map(|(_, import)| import.split("::").next().map(child))
                    .find(|origin| modules.contains_key(origin));
                return Some(origin.unwrap_or(module));
            }
        }
    }
    Some(module)
}

fn largest_cycle(files: &[(String, String)]) -> Vec<String> {
    let mut modules = Modules::new();
    for (path, text) in files {
        let name = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        // A `use` may name a child without `self`. A visibility is no import.
        let text = text.replace("\nuse ", "\nuse self::").replace("(in crate::", "(");
        let text = text.lines().map(|line| code(line) + "\n").collect();
        modules.insert(name.split('/').map(str::to_owned).collect(), text);
    }
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (module, text) in &modules {
        let targets = paths(text).into_iter().filter_map(|path| resolve(&modules, module, &path));
        imports.insert(module.join("/"), targets.map(|target| target.join("/")).collect());
    }
    let mut reach = BTreeMap::new();
    for start in imports.keys() {
        let (mut seen, mut open) = (BTreeSet::from([start]), vec![start]);
        while let Some(module) = open.pop() {
            open.extend(imports.get(module).into_iter().flatten().filter(|next| seen.insert(next)));
        }
        reach.insert(start, seen);
    }
    let cycles = reach.iter().map(|(start, seen)| {
        let leads_back = |to: &&String| reach.get(to).is_some_and(|back| back.contains(start));
        seen.iter().copied().filter(leads_back).cloned().collect()
    });
    cycles.max_by_key(Vec::len).unwrap_or_default()
}

#[test]
fn cycles_of_files_are_small() {
    let cycle = largest_cycle(&each("src", ".rs"));
    assert!(cycle.len() <= CYCLE_FILES_MAX, "these files import each other: {cycle:?}");
}

#[test]
fn a_planted_cycle_is_found() {
    let files = [
        ("x/mod.rs", "pub use a::A;"),
        ("x/a.rs", "use super::{d, b::{self, B}};"),
        ("x/b.rs", "fn f() { crate::x::c::g() }"),
        ("x/c.rs", "use super::A;"),
        ("x/d.rs", "// super::a\n#[cfg(test)]\nmod tests { use crate::x::a; }"),
    ];
    let files = files.map(|(path, text)| (path.to_owned(), text.to_owned()));
    assert_eq!(largest_cycle(&files), ["x/a", "x/b", "x/c"]);
}
