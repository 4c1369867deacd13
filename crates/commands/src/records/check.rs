//! The passes over the files of an import: the first one finds all faults, so that the second one can write.

use std::ops::ControlFlow::{self, Break, Continue};

use indicatif::ProgressBar;

use super::{
    Input, Layout, Record,
    duplicates::{Duplicates, Pair, RUN},
    input::no_room,
    reader::Reader,
};
use crate::{output, report::progress_bar};

pub(super) struct Files {
    pub(super) inputs: Vec<Input>,
    pub(super) layout: Layout,
}

/// Where a record begins.
#[derive(Clone, Copy)]
pub(super) struct Place {
    input: usize,
    line: u64,
}

/// What the cluster must accept.
pub(super) struct Demands {
    pub(super) least_key: Vec<u8>,
    pub(super) greatest_key: Vec<u8>,
    /// The size of all values.
    pub(super) bytes: u64,
    pub(super) largest_bytes: usize,
    pub(super) largest_at: Place,
}

impl Demands {
    fn new(place: Place, record: &Record) -> Self {
        Self {
            least_key: record.key.clone(),
            greatest_key: record.key.clone(),
            bytes: 0,
            largest_bytes: 0,
            largest_at: place,
        }
    }

    fn add(&mut self, place: Place, Record { key, put, .. }: Record) {
        self.bytes += put.bytes.len() as u64;
        if put.bytes.len() > self.largest_bytes {
            (self.largest_bytes, self.largest_at) = (put.bytes.len(), place);
        }
        if key < self.least_key {
            self.least_key = key;
        } else if key > self.greatest_key {
            self.greatest_key = key;
        }
    }
}

/// What a pass has seen besides the records.
#[derive(Default)]
pub(super) struct Remarks {
    has_text: bool,
    notes: Vec<String>,
}

impl Files {
    /// Reads everything once. `None` if there is no record.
    pub(super) fn check(&mut self) -> Result<Option<Demands>, String> {
        let bar = progress_bar(self.inputs.iter().map(Input::len).sum());
        bar.set_message("checking");
        let (mut duplicates, mut demands, mut added) = (Duplicates::new(RUN), None, Ok(()));
        let remarks = self.pass(&bar, &mut |place, record| {
            added = duplicates.add(&record.key);
            demands
                .get_or_insert_with(|| Demands::new(place, &record))
                .add(place, record);
            if added.is_ok() { Continue(()) } else { Break(()) }
        });
        bar.finish_and_clear();
        let remarks = remarks?;
        let pair = added.and_then(|()| duplicates.finish());
        if let Some(pair) = pair.map_err(|error| no_room(error).to_string())? {
            return Err(self.describe(pair)?);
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
        each: &mut dyn FnMut(Place, Record) -> ControlFlow<()>,
    ) -> Result<Remarks, String> {
        let mut remarks = Remarks::default();
        for (index, input) in self.inputs.iter_mut().enumerate() {
            let source = Box::new(bar.wrap_read(input.read()?));
            let named = |fault| format!("{}: {fault}", input.name);
            let mut reader = Reader::open(source, &self.layout).map_err(named)?;
            while let Some((line, record)) = reader.next().map_err(named)? {
                if each(Place { input: index, line }, record).is_break() {
                    return Ok(remarks);
                }
            }
            remarks.has_text |= !reader.is_blank();
            let notes = reader.notes().into_iter();
            remarks
                .notes
                .extend(notes.map(|note| format!("{}: {note}", input.name)));
        }
        Ok(remarks)
    }

    pub(super) fn name_of(&self, place: Place) -> String {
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
            if position > pair.second {
                Break(())
            } else {
                Continue(())
            }
        })?;
        let [(first, _), (second, key)] = &found[..] else {
            return Ok("the files have changed since the import began".to_owned());
        };
        let file = if first.input == second.input {
            String::new()
        } else {
            format!(" of {}", self.inputs[first.input].name)
        };
        Ok(format!(
            "{}: duplicate key: {} is also the key of line {}{file}",
            self.name_of(*second),
            output::key(key),
            first.line
        ))
    }
}
