//! Finds the header of a CSV file, and with it the delimiter: it is the first row that names all fields of the key.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeSet};

use super::row::Rows;
use crate::records::{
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
    /// Whether it may be a title that has the word which names the key.
    is_doubtful: bool,
    /// Whether an empty row sets it apart from a row of another width that names the key. Then it is a title.
    is_set_apart: bool,
    /// Whether it spells the key as the user has. A value such as `ID` often differs from a name only in that.
    is_exact: bool,
    /// The number of rows with text above it.
    rows_above: usize,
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
        let mut members = (0..header.named_width()).map(|column| header.member(column).into_owned());
        match members.find(|name| !seen.insert(name.clone())) {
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
        let (mut found, others): (Vec<_>, Vec<_>) =
            rows.partition(|row| row.key_columns.len() == template.fields().count());
        let best = |row: &Self| (row.is_doubtful, row.line, Reverse(row.named().count()));
        found.sort_by_key(best);
        if !found.is_empty() {
            return found.remove(0).prevail_over(found);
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

    /// Refuses to guess if another row is about as likely to be the header. The wrong one would lose records, or store them under other keys.
    fn prevail_over(self, mut rivals: Vec<Self>) -> Result<Self, Fault> {
        rivals.retain(|rival| rival.delimiter == self.delimiter && rival.named().count() > 1 && !rival.is_set_apart);
        let is_no_header = |rival: &Self| rival.names == self.names || (self.is_exact && !rival.is_exact);
        rivals.retain(|rival| {
            rival.line < self.line || (rival.rows_above == self.rows_above + 1 && !is_no_header(rival))
        });
        match rivals.into_iter().min_by_key(|rival| rival.line) {
            None => Ok(self),
            Some(rival) if rival.names == self.names => Ok(rival),
            Some(rival) => Err(Fault::new(
                self.line.min(rival.line),
                format!(
                    "this line and line {} both name the key, so either may be the header: remove the title, or move the record further down",
                    self.line.max(rival.line)
                ),
            )),
        }
    }

    /// The first rows with text, each as if it were the header, except those that are clearly within a table.
    fn candidates(start: &[u8], delimiter: u8, template: &Template) -> Vec<Self> {
        let (mut text, mut rows, mut found) = (Text::of(start), Rows::new(delimiter), Vec::<Self>::new());
        // The widths of the rows since the last empty one, and that of a table that has begun there.
        let (mut widths, mut table_width) = (Vec::new(), 0);
        let (mut searched, mut last_line) = (0, 0);
        while searched < SEARCHED_ROWS
            && let Ok(Some(row)) = rows.next(&mut text)
        {
            let names: Vec<String> = row.cells().map(|cell| name(&String::from_utf8_lossy(cell))).collect();
            let width = names.iter().filter(|name| !name.is_empty()).count();
            if width == 0 {
                continue;
            }
            let follows_gap = row.line > std::mem::replace(&mut last_line, row.last_line()) + 1;
            if follows_gap {
                (widths, table_width) = (Vec::new(), 0);
            }
            searched += 1;
            let key_columns: Vec<usize> = template.fields().filter_map(|field| column_of(&names, field)).collect();
            if let Some(above) = found.last_mut() {
                let names_key = key_columns.len() == template.fields().count();
                above.is_set_apart =
                    names_key && follows_gap && width != above.named().count() && names.len() != above.names.len();
                above.is_doubtful |= names.len() == 1 || above.is_set_apart;
            }
            if width > 1 && widths.iter().filter(|above| **above == width).count() > 1 {
                table_width = widths.iter().copied().fold(0, usize::max);
            }
            widths.push(width);
            if width <= table_width {
                continue;
            }
            found.push(Self {
                line: row.line,
                delimiter,
                rows_above: searched - 1,
                is_exact: spells_key(names.iter().map(String::as_str), template),
                is_doubtful: width == 1,
                is_set_apart: false,
                key_columns,
                names,
            });
        }
        found
    }

    pub(super) fn has_title(&self) -> bool {
        self.rows_above > 0
    }

    fn named(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str).filter(|name| !name.is_empty())
    }

    /// The name under which the values of a column are stored.
    pub(super) fn member(&self, column: usize) -> Cow<'_, str> {
        match self.names[column].as_str() {
            "" => format!("column {}", column + 1).into(),
            name => name.into(),
        }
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
    /// If the row is the header of another table: it names the key, and either another column too, or it `begins_table`.
    pub(super) fn is_repeated_by(&self, fields: &[&str], begins_table: bool) -> Result<bool, &'static str> {
        let is_same = |field: &str, name: &str| bare(field).eq_ignore_ascii_case(name);
        let is_field = |name: &str| fields.iter().any(|field| is_same(field, name));
        if self.named_width() <= 1 || !self.key_columns.iter().all(|column| is_field(&self.names[*column])) {
            return Ok(false);
        }
        let field = |column: usize| fields.get(column).copied().unwrap_or_default();
        let name = |column: usize| self.names.get(column).map_or("", String::as_str);
        let is_in_place = |column| is_same(field(column), name(column));
        if (0..fields.len().max(self.names.len())).all(is_in_place) {
            Ok(true)
        } else if self.named().all(is_field) {
            Err("this is the header of another file, with its columns in another order: name the files one by one")
        } else if self.key_columns.iter().copied().all(is_in_place)
            && (begins_table || self.named().filter(|name| is_field(name)).count() > self.key_columns.len())
        {
            Err("this seems to be the header of another table: remove what is above it, or name the files one by one")
        } else {
            Ok(false)
        }
    }
}

/// Whether these cells have all fields of the key, in the same letter case.
pub(super) fn spells_key<'c>(cells: impl Iterator<Item = &'c str> + Clone, template: &Template) -> bool {
    template
        .fields()
        .all(|field| cells.clone().any(|cell| bare(cell) == field.trim()))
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
