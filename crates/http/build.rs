//! Lists the console's files, so that the program contains them.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

const FOLDER: &str = "console/page";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={FOLDER}");
    let mut files = files(Path::new(FOLDER))?;
    files.sort();
    let entry = |file: &PathBuf| {
        let name = file.strip_prefix(FOLDER).unwrap_or(file);
        format!("({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {file:?}))),\n")
    };
    let entries: String = files.iter().map(entry).collect();
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    fs::write(out.join("console.rs"), format!("&[\n{entries}]"))
}

/// Leaves out what editors and file managers put there.
fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let extension = path.extension().unwrap_or_default();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else if ["html", "css", "js", "svg"].iter().any(|served| extension == *served) {
            found.push(path);
        }
    }
    Ok(found)
}
