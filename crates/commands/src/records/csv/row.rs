//! Splits CSV into rows and fields, in bounded memory, and refuses quotes that would join rows unnoticed.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

use crate::records::{
    Fault, MAX_RECORD_BYTES,
    text::{Text, is_line_end, utf8},
    too_large,
};

/// Spreadsheets have at most 16,384 columns.
const MAX_FIELDS: usize = 1 << 16;

pub(super) struct Rows {
    parser: Reader,
    delimiter: u8,
    written: Vec<u8>,
    unquoted: Vec<u8>,
    ends: Vec<usize>,
}

pub(super) struct Row<'r> {
    /// Where it begins.
    pub(super) line: u64,
    delimiter: u8,
    /// As in the file, with the first byte of its line end.
    written: &'r [u8],
    /// The fields, one after the other.
    unquoted: &'r [u8],
    ends: &'r [usize],
}

impl Rows {
    pub(super) fn new(delimiter: u8) -> Self {
        Self {
            parser: ReaderBuilder::new().delimiter(delimiter).build(),
            delimiter,
            written: Vec::new(),
            unquoted: vec![0; 1024],
            ends: vec![0; 64],
        }
    }

    pub(super) fn next(&mut self, text: &mut Text) -> Result<Option<Row<'_>>, Fault> {
        if text.skip(is_line_end)?.is_none() {
            return Ok(None);
        }
        let (line, mut bytes, mut fields) = (text.line(), 0, 0);
        self.written.clear();
        loop {
            let piece = text.fill()?;
            let (result, read, more_bytes, more_fields) =
                self.parser
                    .read_record(piece, &mut self.unquoted[bytes..], &mut self.ends[fields..]);
            self.written.extend_from_slice(&piece[..read]);
            text.consume(read);
            (bytes, fields) = (bytes + more_bytes, fields + more_fields);
            if self.written.len() > MAX_RECORD_BYTES {
                let hint = if text.line() > line + 1 {
                    ". Perhaps a quote never closes"
                } else {
                    ""
                };
                return Err(Fault::new(line, too_large("the record") + hint));
            }
            match result {
                ReadRecordResult::InputEmpty => {}
                ReadRecordResult::OutputFull => self.unquoted.resize(2 * bytes, 0),
                ReadRecordResult::OutputEndsFull if fields < MAX_FIELDS => self.ends.resize(2 * fields, 0),
                ReadRecordResult::OutputEndsFull => {
                    return Err(Fault::new(
                        line,
                        format!("the row has too many fields: more than {MAX_FIELDS}"),
                    ));
                }
                ReadRecordResult::End => return Ok(None),
                ReadRecordResult::Record => break,
            }
        }
        Ok(Some(Row {
            line,
            delimiter: self.delimiter,
            written: &self.written,
            unquoted: &self.unquoted[..bytes],
            ends: &self.ends[..fields],
        }))
    }
}

impl<'r> Row<'r> {
    /// Where it ends. Quoted fields can have line ends.
    pub(super) fn last_line(&self) -> u64 {
        let count = |end: u8| self.unquoted.iter().filter(|&&byte| byte == end).count() as u64;
        self.line + count(b'\n').max(count(b'\r'))
    }

    /// The fields, without any check.
    pub(super) fn cells(&self) -> impl Iterator<Item = &'r [u8]> {
        let (unquoted, starts) = (self.unquoted, [0].iter().chain(self.ends));
        starts.zip(self.ends).map(move |(&start, &end)| &unquoted[start..end])
    }

    pub(super) fn fields(&self) -> Result<Vec<&'r str>, Fault> {
        utf8(self.written, self.line)?;
        if !self.has_whole_quotes() {
            let why = "a field begins with a quote that never closes, or closes before the field ends. Write a quote inside a field twice";
            return Err(Fault::new(self.line, why));
        }
        self.cells().map(|cell| utf8(cell, self.line)).collect()
    }

    /// The fields of a header, where spaces may follow a quote.
    pub(super) fn names(&self) -> Result<Vec<&'r str>, Fault> {
        if self.unquoted.iter().copied().any(is_line_end) {
            return self.fields();
        }
        self.cells().map(|cell| utf8(cell, self.line)).collect()
    }

    /// The parser accepts any input. After a stray quote, it takes all rows up to the next quote for one field.
    fn has_whole_quotes(&self) -> bool {
        let mut rest = self.written;
        self.cells().all(|cell| {
            let is_quoted = rest.starts_with(b"\"");
            let quotes = || 2 + cell.iter().filter(|&&byte| byte == b'"').count();
            let Some((field, after)) = rest.split_at_checked(cell.len() + if is_quoted { quotes() } else { 0 }) else {
                return false;
            };
            rest = after.get(1..).unwrap_or_default();
            let ends_here = after
                .first()
                .is_none_or(|&next| next == self.delimiter || is_line_end(next));
            !is_quoted || (field.ends_with(b"\"") && ends_here)
        })
    }
}
