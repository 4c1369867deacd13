//! Writes the report into the project's documentation.

use std::fs;
use std::path::Path;

use super::Forms;
use crate::error::{Error, Result};

const BEGIN: &str = "<!-- figures: written by scripts/bench compare --write-docs -->\n";
const END: &str = "<!-- end of figures -->\n";

/// Replaces the figures in the page `docs/NAME.md`, and the plot and the JSON document beside it. `caption` describes the plot.
pub(crate) fn write_docs(name: &str, caption: &str, forms: &Forms) -> Result<()> {
    let path = Path::new("docs").join(name).with_extension("md");
    let page = fs::read_to_string(&path).map_err(|error| Error::file(&path, error))?;
    let figures = format!(
        "{}\n![{caption}]({name}.svg)\n\n[All figures as JSON]({name}.json)\n",
        forms.markdown
    );
    let page = replace_figures(&page, &figures).ok_or_else(|| {
        let markers = format!("{} has no lines {BEGIN:?} and {END:?}", path.display());
        Error::Failed(markers)
    })?;
    write(&path, &page)?;
    write(&path.with_extension("svg"), &forms.plot)?;
    write(&path.with_extension("json"), &forms.json)
}

pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).map_err(|error| Error::file(path, error))
}

fn replace_figures(page: &str, figures: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n{figures}\n{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_figures_of_the_page_are_replaced() {
        let page = format!("# Title\n\n{BEGIN}old\n{END}\nMore\n");
        let new = replace_figures(&page, "new\n").expect("the page has both markers");
        assert_eq!(new, format!("# Title\n\n{BEGIN}\nnew\n\n{END}\nMore\n"));
        assert_eq!(replace_figures(&new, "new\n"), Some(new.clone()));
        assert_eq!(replace_figures("# Title\n", "new\n"), None);
    }
}
