//! Reads and decodes every file of a backup.

use annulus_causality::DecodeError;
use bytes::Bytes;

use crate::backup::Backup;
use crate::body::{Section, sections, state};
use crate::error::Error;
use crate::file::damaged;
use crate::files::name_of;
use crate::place::Place;

/// What [`Backup::verify`] has found.
#[derive(Debug, Default)]
pub struct Verified {
    /// The number of intact files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// How many states of keys they have.
    pub records: u64,
    /// One for each file that is damaged or missing.
    pub flaws: Vec<Error>,
}

impl<P: Place> Backup<P> {
    /// Checks all files. `progress` gets the bytes that are done, and their total.
    pub async fn verify(&self, progress: &dyn Fn(u64, u64)) -> Result<Verified, Error> {
        // Earlier files are about to be deleted.
        let sizes = self.files.list(0).await?.split_off(&self.newest.header.floor);
        let needed = self.newest.header.floor..=self.newest.header.number;
        let mut missing: Vec<u64> = needed.filter(|number| !sizes.contains_key(number)).collect();
        let (mut verified, mut done, total) = (Verified::default(), 0, sizes.values().sum());
        let scanned = self.files.scan(sizes, |number, size, file| {
            match file.and_then(|(_, body)| count_records(body).map_err(|error| damaged(&name_of(number), error))) {
                Ok(records) => {
                    verified.files += 1;
                    verified.bytes += size;
                    verified.records += records;
                }
                Err(Error::Missing(_)) => missing.push(number),
                Err(error @ Error::Place(_)) => return Err(error),
                Err(error @ Error::Damaged { .. }) => verified.flaws.push(error),
                // The newest file has opened with this secret.
                Err(_) => verified
                    .flaws
                    .push(damaged(&name_of(number), "it is from another backup")),
            }
            done += size;
            progress(done, total);
            Ok(())
        });
        scanned.await?;
        match self.files.latest().await {
            Ok(_) | Err(Error::Missing(_)) => {}
            Err(error @ Error::Damaged { .. }) => verified.flaws.push(error),
            Err(error) => return Err(error),
        }
        // Retention may have deleted some meanwhile.
        let floor = self.files.newest().await?.header.floor;
        let missing = missing.into_iter().filter(|number| *number >= floor);
        verified
            .flaws
            .extend(missing.map(|number| Error::Missing(name_of(number))));
        Ok(verified)
    }
}

fn count_records(body: Bytes) -> Result<u64, DecodeError> {
    let mut count = 0;
    for section in sections(body) {
        if let Section::Page { keys, .. } = section? {
            count += keys.len() as u64;
            keys.into_iter().try_for_each(|(_, encoded)| state(encoded).map(drop))?;
        }
    }
    Ok(count)
}
