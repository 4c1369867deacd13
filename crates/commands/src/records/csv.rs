//! Reads the rows of a CSV file as JSON objects of strings.

mod header;
mod row;

use super::{Fault, Record, Template, push_string, text::Text};
use header::{Header, spells_key};
use row::Rows;

pub(super) struct Table {
    rows: Rows,
    header: Header,
    template: Template,
    /// Where the last row with text has ended.
    last_line: u64,
    short: Oddity,
    repeated: Oddity,
}

/// Rows that are no fault, but that the user should hear of.
#[derive(Default)]
struct Oddity {
    count: u64,
    first_line: u64,
}

impl Oddity {
    fn add(&mut self, line: u64) {
        if self.count == 0 {
            self.first_line = line;
        }
        self.count += 1;
    }

    fn note(&self, what: &str) -> Option<String> {
        match self.count {
            0 => None,
            1 => Some(format!("line {} {what}", self.first_line)),
            count => Some(format!("line {} {what} ({count} such rows)", self.first_line)),
        }
    }
}

impl Table {
    /// Reads up to the end of the header.
    pub(super) fn open(text: &mut Text, template: &Template) -> Result<Self, Fault> {
        let (rows, header) = Header::read(text, template)?;
        Ok(Self {
            rows,
            last_line: header.line,
            header,
            template: template.clone(),
            short: Oddity::default(),
            repeated: Oddity::default(),
        })
    }

    /// The next record, and the line in which it begins.
    pub(super) fn next(&mut self, text: &mut Text) -> Result<Option<(u64, Record)>, Fault> {
        while let Some(row) = self.rows.next(text)? {
            let (line, fields) = (row.line, row.fields()?);
            // MS-DOS ended files with this character.
            if fields.iter().all(|field| matches!(field.trim(), "" | "\x1a")) {
                continue;
            }
            let follows_gap = line > std::mem::replace(&mut self.last_line, row.last_line()) + 1;
            let begins_table = follows_gap && spells_key(fields.iter().copied(), &self.template);
            if self
                .header
                .is_repeated_by(&fields, begins_table)
                .map_err(|why| Fault::new(line, why))?
            {
                self.repeated.add(line);
                continue;
            }
            if fields.len() < self.header.named_width() {
                self.short.add(line);
            }
            let field = |column: usize| fields.get(column).copied().unwrap_or_default();
            let record = document(&self.header, &fields).and_then(|document| {
                let key = self
                    .template
                    .key(|index, _| Ok(field(self.header.key_columns[index]).into()))?;
                Ok(Record::json(key, document))
            });
            return record
                .map(|record| Some((line, record)))
                .map_err(|why| Fault::new(line, why));
        }
        Ok(None)
    }

    /// What was read in a way that the user may not expect.
    pub(super) fn notes(&self) -> Vec<String> {
        let title = self.header.has_title().then(|| {
            format!(
                "line {} is the header, and the lines above it are left out",
                self.header.line
            )
        });
        let short = self
            .short
            .note("has fewer fields than the header, so its last ones are stored as empty strings");
        let repeated = self.repeated.note("repeats the header, and is left out");
        [title, short, repeated].into_iter().flatten().collect()
    }
}

fn document(header: &Header, fields: &[&str]) -> Result<Vec<u8>, String> {
    let (names, width) = (&header.names, header.named_width());
    // Even an empty field beyond the header shows that an unquoted delimiter has shifted the others.
    if fields.len() > names.len() || fields.iter().skip(width).any(|field| !field.is_empty()) {
        return Err(format!(
            "the row has too many fields: {}, and the header names {width}. A value with {:?} in it needs double quotes around it",
            fields.len(),
            char::from(header.delimiter)
        ));
    }
    let mut document = Vec::with_capacity(names.iter().map(|name| name.len() + 24).sum());
    for (column, name) in names[..width].iter().enumerate() {
        let field = fields.get(column).copied().unwrap_or_default();
        if name.is_empty() && field.is_empty() {
            continue;
        }
        document.push(if document.is_empty() { b'{' } else { b',' });
        push_string(&mut document, &header.member(column));
        document.push(b':');
        push_string(&mut document, field);
    }
    document.push(b'}');
    Ok(document)
}
