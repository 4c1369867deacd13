//! Checks that the modules of `crates/node` import in one direction.

use std::fs;
use std::path::Path;

use walkdir::WalkDir;

/// The modules, the lowest first. Each one may use only itself and those before it.
const LAYERS: [&str; 13] = [
    "wording",
    "settings",
    "io",
    "stored",
    "requester",
    "outbox",
    "cluster",
    "catalog",
    "task",
    "data::store",
    "data",
    "control",
    "node",
];

pub(crate) fn check(root: &Path, problems: &mut Vec<String>) {
    let folder = root.join("crates/node/src");
    for entry in WalkDir::new(&folder).into_iter().flatten() {
        let file = entry.path().strip_prefix(&folder).unwrap_or(entry.path());
        let Some(module) = file
            .to_string_lossy()
            .strip_suffix(".rs")
            .map(|stem| stem.replace('/', "::"))
        else {
            continue;
        };
        if module != "lib" {
            let text = fs::read_to_string(entry.path()).unwrap_or_default();
            let found = upward_imports(&module, &text).into_iter();
            problems.extend(found.map(|problem| format!("{} {problem}", entry.path().display())));
        }
    }
}

fn upward_imports(module: &str, text: &str) -> Vec<String> {
    let Some(own) = layer_of(module) else {
        return vec!["is in none of the LAYERS of xtask/src/layers.rs".to_owned()];
    };
    // Comments may point anywhere.
    let code = text.lines().filter_map(|line| line.split("//").next());
    let paths = code.flat_map(|line| line.split("crate::").skip(1));
    let problem = |path| match layer_of(path) {
        Some(used) if used <= own => None,
        Some(used) => Some(format!(
            "must not use `{}`: see LAYERS in xtask/src/layers.rs",
            LAYERS[used]
        )),
        None => Some(format!("hides the layer of `crate::{path}`: name its module")),
    };
    paths.filter_map(problem).collect()
}

/// The index of the layer that a path begins with. `data::store` is found before `data`.
fn layer_of(path: &str) -> Option<usize> {
    let ends_name = |rest: &str| !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_');
    LAYERS
        .iter()
        .position(|layer| path.strip_prefix(layer).is_some_and(ends_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_imports_from_below_pass() {
        let passes = |module, text| upward_imports(module, text).is_empty();
        assert!(passes("control::links", "use crate::data::store::Store;"));
        assert!(passes("data::feeds", "/// See [`crate::control`]."));
        assert!(!passes("data::feeds", "use crate::control::Control;"));
        assert!(!passes("data::store::heard", "fn f(_: crate::data::Context) {}"));
        assert!(!passes("cluster", "use crate::Node;"));
        assert!(!passes("cluster", "use crate::{io, node};"));
        assert!(!passes("helpers", ""));
    }
}
