//! Finds the header of a CSV file, and with it the delimiter: it is the first row that names all fields of the key.

use std::{cmp::Reverse, collections::BTreeSet};

use super::row::Rows;
use crate::client::records::{
    Fault, Template,
    json::Documents,
    listed,
    text::{Text, UNKNOWN_ENCODING, utf8},
};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// How many rows with text are searched.
const SEARCHED_ROWS: usize = 30;

pub(super) struct Header {
    pub(super) line: u64,
    pub(super) delimiter: u8,
    pub(super) has_title: bool,
    /// Whether it may be a title that has the word which names the key.
    is_doubtful: bool,
    /// Without spaces around them. Some may be empty.
    pub(super) names: Vec<String>,
    /// The column of each field of the template.
    pub(super) key_columns: Vec<usize>,
}

impl Header {
    /// Consumes the header and all above it. Returns the parser for the rest.
    pub(super) fn read(text: &mut Text, template: &Template) -> Result<(Rows, Self), Fault> {
        let mut header = Self::find(text.fill()?, template)?;
        let mut rows = Rows::new(header.delimiter);
        while let Some(row) = rows.next(text)? {
            if row.line == header.line {
                // The search may have seen only the start of it.
                header.names = row.names()?.into_iter().map(name).collect();
                break;
            }
        }
        let mut seen = BTreeSet::new();
        match header.names.iter().find(|name| !name.is_empty() && !seen.insert(*name)) {
            Some(name) => Err(Fault::new(
                header.line,
                format!("the header has the name {name:?} twice"),
            )),
            None => Ok((rows, header)),
        }
    }

    fn find(start: &[u8], template: &Template) -> Result<Self, Fault> {
        let rows = DELIMITERS
            .into_iter()
            .flat_map(|delimiter| Self::candidates(start, delimiter, template));
        let (found, others): (Vec<_>, Vec<_>) =
            rows.partition(|row| row.key_columns.len() == template.fields().count());
        let best = |row: &Self| (row.is_doubtful, row.line, Reverse(row.named().count()));
        if let Some(header) = found.into_iter().min_by_key(best) {
            return Ok(header);
        }
        let likely = others.iter().min_by_key(|row| (Reverse(row.named().count()), row.line));
        let line = likely.map_or(1, |row| row.line);
        let names = likely.map_or(&[][..], |row| &row.names);
        if names
            .iter()
            .any(|name| name.contains(['\0', char::REPLACEMENT_CHARACTER]))
        {
            return Err(utf8(start, 1).err().unwrap_or(Fault::new(line, UNKNOWN_ENCODING)));
        }
        if names.first().is_some_and(|name| Documents::are_in(name.as_bytes())) && line > 1 {
            return Err(Fault::new(
                1,
                format!("this is not JSON, unlike line {line}: remove what comes before the records"),
            ));
        }
        let missing = template.fields().find(|field| column_of(names, field).is_none());
        let why = format!(
            "the header has no field {:?} for the key. Its fields: {}",
            missing.unwrap_or_default(),
            listed(likely.into_iter().flat_map(Self::named))
        );
        Err(Fault::new(line, why))
    }

    /// The first rows with text, each as if it were the header. They end before a row that is clearly within a table.
    fn candidates(start: &[u8], delimiter: u8, template: &Template) -> Vec<Self> {
        let (mut text, mut rows, mut found) = (Text::of(start), Rows::new(delimiter), Vec::<Self>::new());
        while found.len() < SEARCHED_ROWS
            && let Ok(Some(row)) = rows.next(&mut text)
        {
            let names: Vec<String> = row.cells().map(|cell| name(&String::from_utf8_lossy(cell))).collect();
            let width = names.iter().filter(|name| !name.is_empty()).count();
            if width == 0 {
                continue;
            }
            let key_columns: Vec<usize> = template.fields().filter_map(|field| column_of(&names, field)).collect();
            if let Some(above) = found.last_mut() {
                let names_key = key_columns.len() == template.fields().count();
                let is_other_header = names_key && row.line > above.line + 1 && names != above.names;
                above.is_doubtful |= names.len() == 1 || is_other_header;
            }
            if width > 1 && found.iter().filter(|above| above.named().count() == width).count() > 1 {
                break;
            }
            found.push(Self {
                line: row.line,
                delimiter,
                has_title: !found.is_empty(),
                is_doubtful: width == 1,
                key_columns,
                names,
            });
        }
        found
    }

    fn named(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str).filter(|name| !name.is_empty())
    }

    /// The number of columns up to the last one with a name.
    pub(super) fn named_width(&self) -> usize {
        self.names
            .iter()
            .rposition(|name| !name.is_empty())
            .map_or(0, |last| last + 1)
    }

    /// Files that were joined have their header several times. In a single column, the same word may be a value.
    ///
    /// # Errors
    /// If the row has the same names in another order.
    pub(super) fn is_repeated_by(&self, fields: &[&str]) -> Result<bool, &'static str> {
        let is_same = |field: &str, name: &String| bare(field).eq_ignore_ascii_case(name);
        let is_name = |field: &&str| self.names.iter().any(|name| is_same(field, name));
        let is_field = |name: &String| fields.iter().any(|field| is_same(field, name));
        if self.named_width() <= 1 || !fields.iter().all(is_name) || !self.names.iter().all(is_field) {
            Ok(false)
        } else if fields.iter().zip(&self.names).all(|(field, name)| is_same(field, name)) {
            Ok(true)
        } else {
            Err("this is the header of another file, with its columns in another order: name the files one by one")
        }
    }
}

fn name(cell: &str) -> String {
    bare(cell).to_owned()
}

/// After a space or a byte order mark, the parser takes quotes for a part of the field.
fn bare(cell: &str) -> &str {
    let cell = cell.trim_start_matches('\u{feff}').trim();
    let unquoted = cell.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    unquoted.unwrap_or(cell).trim()
}

/// The same spelling wins over another letter case.
fn column_of(names: &[String], field: &str) -> Option<usize> {
    let (field, lower) = (field.trim(), field.trim().to_lowercase());
    let exact = names.iter().position(|name| name == field);
    exact.or_else(|| names.iter().position(|name| name.to_lowercase() == lower))
}
