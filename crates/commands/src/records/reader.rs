//! Recognises the format of a file, and reads its records.

#[cfg(test)]
mod tests;

use annulus_ring::MAX_KEY_BYTES;

use super::{
    Fault, MAX_RECORD_BYTES, Record, Template,
    csv::Table,
    dynamodb, exported,
    json::Documents,
    members::Members,
    text::{Source, Text},
    too_large,
};
use crate::archive;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// A header and rows, with commas, semicolons or tabs
    Csv,
    /// One JSON object per line, or one array of objects
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
    /// DynamoDB's export to S3
    Dynamodb,
}

/// What the user has said about the files.
#[derive(Clone)]
pub(crate) struct Layout {
    /// `None` if the content decides.
    pub(crate) format: Option<Format>,
    /// `None` for the lines of an export, which have their keys.
    pub(crate) key: Option<Template>,
}

pub(super) struct Reader {
    text: Text,
    layout: Layout,
    content: Content,
}

enum Content {
    Blank,
    Csv(Box<Table>),
    Json(Documents),
}

impl Reader {
    pub(super) fn open(source: Source, layout: &Layout) -> Result<Self, Fault> {
        let mut text = Text::open(source)?;
        let start = text.fill()?;
        if start.starts_with(archive::START) {
            let why = "this is an archive: import it alone, without --format, and as UTF-8 that is not compressed";
            return Err(Fault::new(1, why));
        }
        if start.starts_with(b"$ion_1_0") {
            return Err(Fault::new(
                1,
                "this is Amazon Ion: export the table in the format DynamoDB JSON",
            ));
        }
        let is_csv = layout
            .format
            .map_or(!Documents::are_in(start), |format| format == Format::Csv);
        let content = match &layout.key {
            _ if start.trim_ascii().is_empty() => match text.skip(|byte| byte.is_ascii_whitespace())? {
                None => Content::Blank,
                Some(_) => return Err(Fault::new(text.line(), "too many empty lines come before this one")),
            },
            Some(template) if is_csv => Content::Csv(Box::new(Table::open(&mut text, template)?)),
            _ => Content::Json(Documents::of(start)),
        };
        Ok(Self {
            text,
            layout: layout.clone(),
            content,
        })
    }

    pub(super) fn is_blank(&self) -> bool {
        matches!(self.content, Content::Blank)
    }

    /// What the user should know about the records so far.
    pub(super) fn notes(&self) -> Vec<String> {
        match &self.content {
            Content::Csv(table) => table.notes(),
            Content::Blank | Content::Json(_) => Vec::new(),
        }
    }

    /// The next record, and the line in which it begins.
    pub(super) fn next(&mut self) -> Result<Option<(u64, Record)>, Fault> {
        let next = match &mut self.content {
            Content::Blank => None,
            Content::Csv(table) => table.next(&mut self.text)?,
            Content::Json(documents) => match documents.next(&mut self.text)? {
                Some((line, document)) => Some((line, self.record(document).map_err(|why| Fault::new(line, why))?)),
                None => None,
            },
        };
        match next {
            Some((line, Record { key, .. })) if key.is_empty() || key.len() > MAX_KEY_BYTES => {
                let why = format!("the key has {} bytes, and must have 1 to {MAX_KEY_BYTES}", key.len());
                Err(Fault::new(line, why))
            }
            Some((line, Record { put, .. })) if put.bytes.len() > MAX_RECORD_BYTES => {
                Err(Fault::new(line, too_large("the record")))
            }
            next => Ok(next),
        }
    }

    fn record(&mut self, mut document: String) -> Result<Record, String> {
        let Layout { format, key } = &mut self.layout;
        let Some(template) = key else {
            return exported::record(&document);
        };
        // The first record decides for the whole file.
        let recognise = || {
            if dynamodb::is_item(&document) {
                Format::Dynamodb
            } else {
                Format::Jsonl
            }
        };
        if *format.get_or_insert_with(recognise) == Format::Dynamodb {
            document = dynamodb::plain(&document)?;
        }
        let members = Members::parse(&document)?;
        let key = template.key(|_, field| members.key_field(field))?;
        Ok(Record::json(key, document))
    }
}
