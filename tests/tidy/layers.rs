//! Checks that imports go only one way, between the components of `src/` and between their modules.
//!
//! A component may import from the components before it in `COMPONENTS`. `LAYERS` is stricter: it
//! lists for each module the other modules that it may import, so that a new dependency between
//! two modules is a deliberate decision.

use super::lists::LAYERS;
use super::{Finding, all, assert_tidy, code, each};

/// The components, from the lowest to the highest. `src/lib.rs` describes them.
const COMPONENTS: [&str; 9] = [
    "common",
    "replication",
    "engine",
    "node",
    "recovery",
    "integrations",
    "api",
    "client",
    "server",
];

/// The components that consist of several modules in `LAYERS`. Each other one is a single module.
const GROUPS: [&str; 4] = ["common", "replication", "recovery", "integrations"];

/// The other entries of `src/`, which have no place in the order of the components.
const OUTSIDE: [&str; 5] = ["bin", "fuzz", "lib", "manual", "migrate"];

/// Modules that `LAYERS` allows everywhere. The order of the components still applies to them, and
/// `FENCES` limits `migrate` to single files.
const SHARED: [&str; 4] = ["findings", "migrate", "settings", "util"];

/// Returns the component and the module of a file, given its path below `src/`.
fn locate(path: &str) -> (&str, &str) {
    let mut parts = path.trim_end_matches(".rs").split('/');
    let component = parts.next().unwrap_or_default();
    let module = parts.next().filter(|name| GROUPS.contains(&component) && *name != "mod");
    (component, module.unwrap_or(component))
}

/// Returns the first name of a path, or of each path in braces, with the text that follows it.
fn first_names(text: &str) -> Vec<(&str, &str)> {
    let paths: Vec<&str> =
        text.strip_prefix('{').map_or(vec![text], |list| list.split(',').collect());
    let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let paths = paths.into_iter().map(str::trim);
    paths.map(|path| path.split_at(path.find(is_end).unwrap_or(path.len()))).collect()
}

/// Returns the component and the module of each path from `crate` in a line of code.
fn imports(code: &str) -> Vec<(&str, &str)> {
    let mut found = Vec::new();
    for (name, rest) in code.split("crate::").skip(1).flat_map(first_names) {
        match rest.strip_prefix("::").filter(|_| GROUPS.contains(&name)) {
            Some(rest) => found.extend(first_names(rest).iter().map(|(module, _)| (name, *module))),
            None => found.push((name, name)),
        }
    }
    found
}

fn layers(path: &str, text: &str) -> Vec<Finding> {
    let (own_component, own_module) = locate(path);
    let rank = |component: &str| COMPONENTS.iter().position(|name| *name == component);
    let allowed = |module: &str| LAYERS.iter().find(|row| row.0 == module).map(|row| row.1);
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        for (component, module) in imports(&code(line)) {
            let is_module = allowed(module).is_some();
            let is_listed = |list: &[&str]| list.contains(&module) || SHARED.contains(&module);
            let problem = if rank(own_component).is_some_and(|own| rank(component) > Some(own)) {
                format!("{own_component} may not import from {component}, which is above it")
            } else if is_module && rank(component).is_none() && !OUTSIDE.contains(&component) {
                format!("import {module} through its component, and not through a re-export")
            } else if is_module
                && module != own_module
                && !allowed(own_module).is_none_or(is_listed)
            {
                format!("LAYERS does not allow {own_module} to import {module}")
            } else {
                continue;
            };
            findings.push((number, problem));
        }
    }
    findings
}

#[test]
fn imports_only_go_down() {
    assert_tidy(&all("src", ".rs", layers));
}

#[test]
fn every_module_has_a_component_and_a_layer() {
    let files = each("src", ".rs");
    for (path, _) in &files {
        let (component, module) = locate(path);
        let is_known = COMPONENTS.contains(&component) || OUTSIDE.contains(&component);
        assert!(is_known, "src/{path} is in no component");
        let is_free =
            matches!(module, "bin" | "fuzz" | "lib" | "server") || GROUPS.contains(&module);
        let is_listed = LAYERS.iter().any(|row| row.0 == module);
        assert!(is_free || is_listed, "src/{path}: add {module} to LAYERS");
    }
    for (module, _) in LAYERS {
        let exists = files.iter().any(|(path, _)| locate(path).1 == *module);
        assert!(exists, "{module} is in LAYERS, but not in the tree");
    }
}

#[test]
fn planted_imports_are_found() {
    let text = "use crate::replication::storage::log;\n\
                use crate::common::{os, tls};\n\
                use crate::{api, node};\n\
                use crate::raft::Mark;\n\
                // crate::api\n";
    let lines = |path| layers(path, text).iter().map(|(line, _)| *line).collect::<Vec<_>>();
    assert_eq!(lines("replication/raft/core.rs"), [1, 2, 2, 3, 3, 4]);
    assert_eq!(lines("replication/storage/log.rs"), [2, 3, 3, 4]);
    assert_eq!(lines("server/mod.rs"), [4]);
    assert_eq!(layers("common/os/mod.rs", "use crate::replication::settings;").len(), 1);
}
