//! The passes over the files of an import: the first one finds all faults, so that a later one can write.

use std::{
    ops::ControlFlow::{self, Break, Continue},
    path::PathBuf,
};

use indicatif::ProgressBar;

use super::{
    Input, Layout, Record,
    duplicates::{Duplicates, Pair, RUN},
    input::no_room,
    manifest,
    reader::Reader,
};
use crate::{output, report::progress_bar};

pub(super) struct Files {
    pub(super) inputs: Vec<Input>,
    pub(super) layout: Layout,
}

/// Where a record begins.
#[derive(Clone, Copy, Default)]
pub(super) struct RecordStart {
    input: usize,
    line: u64,
}

/// What the cluster must accept. The keys are empty if there is no record.
#[derive(Default)]
pub(super) struct Demands {
    pub(super) least_key: Vec<u8>,
    pub(super) greatest_key: Vec<u8>,
    /// The size of all values.
    pub(super) bytes: u64,
    pub(super) largest_bytes: usize,
    pub(super) largest_at: RecordStart,
    has_expiry: bool,
}

impl Demands {
    fn add(&mut self, place: RecordStart, Record { key, put, .. }: Record) {
        self.bytes += put.bytes.len() as u64;
        self.has_expiry |= put.expires.is_some();
        if put.bytes.len() > self.largest_bytes {
            (self.largest_bytes, self.largest_at) = (put.bytes.len(), place);
        }
        if self.least_key.is_empty() || key < self.least_key {
            self.least_key.clone_from(&key);
        }
        if key > self.greatest_key {
            self.greatest_key = key;
        }
    }
}

/// What a pass has seen besides the records.
#[derive(Default)]
pub(super) struct Remarks {
    has_text: bool,
    notes: Vec<String>,
    /// The files that may belong to an export of DynamoDB, with their numbers of items.
    exported: Vec<(PathBuf, u64)>,
}

impl Files {
    /// Reads everything once.
    pub(super) fn check(&mut self) -> Result<Demands, String> {
        let bar = progress_bar(self.inputs.iter().map(|input| Some(input.file()?.1)).sum());
        bar.set_message("checking");
        let (mut duplicates, mut demands, mut added) = (Duplicates::new(RUN), Demands::default(), Ok(()));
        let remarks = self.pass(&bar, &mut |place, record| {
            added = duplicates.add(&record.key);
            demands.add(place, record);
            if added.is_ok() { Continue(()) } else { Break(()) }
        });
        bar.finish_and_clear();
        let remarks = remarks?;
        let pair = added.and_then(|()| duplicates.finish());
        if let Some(pair) = pair.map_err(|error| no_room(error).to_string())? {
            return Err(self.describe(pair)?);
        }
        if !self.layout.skipped.has("missing-items") {
            manifest::check(&remarks.exported)?;
        }
        if let Some(name) = self.layout.ttl_attribute.as_ref().filter(|_| !demands.has_expiry) {
            return Err(format!(
                "no item of DynamoDB has a time in seconds in the --ttl-attribute {name:?}"
            ));
        }
        // Perhaps the program before the pipe has failed.
        if let (false, None, [input]) = (remarks.has_text, self.layout.format, &self.inputs[..]) {
            return Err(format!("{} is empty", input.name));
        }
        remarks.notes.iter().for_each(|note| eprintln!("note: {note}"));
        Ok(demands)
    }

    /// Gives each record to `each`, until that breaks. `bar` counts the bytes of the files.
    pub(super) fn pass(
        &mut self,
        bar: &ProgressBar,
        each: &mut dyn FnMut(RecordStart, Record) -> ControlFlow<()>,
    ) -> Result<Remarks, String> {
        let mut remarks = Remarks::default();
        for (index, input) in self.inputs.iter_mut().enumerate() {
            let source = Box::new(bar.wrap_read(input.read()?));
            let named = |fault| format!("{}: {fault}", input.name);
            let (mut reader, mut count) = (Reader::open(source, &self.layout).map_err(named)?, 0);
            while let Some((line, record)) = reader.next().map_err(named)? {
                count += 1;
                if each(RecordStart { input: index, line }, record).is_break() {
                    return Ok(remarks);
                }
            }
            remarks.has_text |= !reader.is_blank();
            let notes = reader.notes().into_iter().map(|note| format!("{}: {note}", input.name));
            remarks.notes.extend(notes);
            let file = input.file().filter(|_| reader.may_be_dynamodb());
            remarks.exported.extend(file.map(|(path, _)| (path.to_owned(), count)));
        }
        Ok(remarks)
    }

    pub(super) fn name_of(&self, place: RecordStart) -> String {
        format!("{}: line {}", self.inputs[place.input].name, place.line)
    }

    /// Only hashes were kept, so this reads the files again.
    fn describe(&mut self, pair: Pair) -> Result<String, String> {
        let (mut position, mut found) = (0, Vec::new());
        self.pass(&ProgressBar::hidden(), &mut |place, record| {
            if [pair.first, pair.second].contains(&position) {
                found.push((place, record.key));
            }
            position += 1;
            if found.len() == 2 { Break(()) } else { Continue(()) }
        })?;
        let [(first, _), (second, key)] = &found[..] else {
            return Ok("the files have changed since the import began".to_owned());
        };
        let file = (first.input != second.input).then(|| format!(" of {}", self.inputs[first.input].name));
        let (place, key, line) = (self.name_of(*second), output::key(key), first.line);
        let file = file.unwrap_or_default();
        Ok(format!(
            "{place}: duplicate key: {key} is also the key of line {line}{file}"
        ))
    }
}
