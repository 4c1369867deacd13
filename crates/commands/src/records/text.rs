//! Gives the readers UTF-8 in pieces, and counts its lines. The source may be compressed with gzip, and encoded as UTF-16.

use std::io::{self, BufRead as _, BufReader, Cursor, Read};

use annulus_http::text::{Foreign, RECOGNISED_BYTES, without_mark};
use flate2::read::MultiGzDecoder;

use super::Fault;

/// The format and the header are recognised from the first piece.
const PIECE_BYTES: u64 = 256 << 10;

pub(super) type Source = Box<dyn Read + Send>;

pub(super) struct Text {
    source: Source,
    piece: Vec<u8>,
    consumed: usize,
    /// What has ended the piece early. It is reported when the reader gets there, so that the line is right.
    error: Option<io::Error>,
    lines: Lines,
}

impl Text {
    pub(super) fn open(source: Source) -> Result<Self, Fault> {
        let mut text = Self {
            source: decode(source).map_err(|why| Fault::new(1, why))?,
            ..Self::of(&[])
        };
        text.fill()?;
        // Some programs add a byte order mark to a file that has one.
        while let rest = without_mark(&text.piece[text.consumed..]).len()
            && rest < text.piece.len() - text.consumed
        {
            text.consumed = text.piece.len() - rest;
        }
        Ok(text)
    }

    /// Text that needs no decoding.
    pub(super) fn of(bytes: &[u8]) -> Self {
        Self {
            source: Box::new(io::empty()),
            piece: bytes.to_vec(),
            consumed: 0,
            error: None,
            lines: Lines::at(1),
        }
    }

    /// The line of the next byte.
    pub(super) fn line(&self) -> u64 {
        self.lines.number
    }

    /// The next bytes. There are none only at the end.
    pub(super) fn fill(&mut self) -> Result<&[u8], Fault> {
        if self.consumed == self.piece.len() && self.error.is_none() {
            self.piece.clear();
            self.consumed = 0;
            self.error = self
                .source
                .by_ref()
                .take(PIECE_BYTES)
                .read_to_end(&mut self.piece)
                .err();
        }
        match (&self.piece[self.consumed..], &self.error) {
            ([], Some(error)) => Err(Fault::new(self.line(), unreadable(error))),
            (rest, _) => Ok(rest),
        }
    }

    pub(super) fn consume(&mut self, count: usize) {
        self.lines.pass(&self.piece[self.consumed..][..count]);
        self.consumed += count;
    }

    /// Consumes bytes while `is_skipped` holds, and returns the one that follows.
    pub(super) fn skip(&mut self, is_skipped: impl Fn(u8) -> bool) -> Result<Option<u8>, Fault> {
        loop {
            let piece = self.fill()?;
            let count = piece.iter().take_while(|&&byte| is_skipped(byte)).count();
            let next = piece.get(count).copied();
            self.consume(count);
            if next.is_some() || count == 0 {
                return Ok(next);
            }
        }
    }
}

/// A line ends with LF, CR LF or CR.
struct Lines {
    number: u64,
    previous: u8,
}

impl Lines {
    fn at(number: u64) -> Self {
        Self { number, previous: 0 }
    }

    fn pass(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.number += u64::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
            self.previous = byte;
        }
    }
}

pub(super) fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// Checks the encoding of a record that begins in this line.
pub(super) fn utf8(bytes: &[u8], line: u64) -> Result<&str, Fault> {
    std::str::from_utf8(bytes).map_err(|error| {
        let mut lines = Lines::at(line);
        lines.pass(&bytes[..error.valid_up_to()]);
        Fault::new(lines.number, UNKNOWN_ENCODING)
    })
}

pub(super) const UNKNOWN_ENCODING: &str =
    "the text has an unknown encoding, neither UTF-8 nor UTF-16: save the file as UTF-8, or convert it with iconv";

fn unreadable(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "the compressed file was cut short".to_owned(),
        _ => format!("cannot read it: {error}"),
    }
}

fn decode(source: Source) -> Result<Source, String> {
    let (mut start, mut source) = peek(source)?;
    if Foreign::recognise(&start) == Some(Foreign::Compressed("gzip")) {
        // `cat` joins several files into one with several members.
        (start, source) = peek(Box::new(MultiGzDecoder::new(source)))?;
    }
    match (Foreign::recognise(&start), &start[..]) {
        (_, [0xff, 0xfe, 0, 0] | [0, 0, ..] | [_, 0, 0, 0]) => Err(UNKNOWN_ENCODING.to_owned()),
        (Some(Foreign::Compressed("zip")), _) => {
            Err("it is a zip file or a workbook: unpack it, or save the sheet as CSV".to_owned())
        }
        (Some(Foreign::Compressed(program)), _) => Err(format!("it is compressed with {program}: decompress it first")),
        (Some(Foreign::Utf16), [0xfe | 0, ..]) => Ok(Utf16::decode(source, u16::from_be_bytes)),
        (Some(Foreign::Utf16), _) => Ok(Utf16::decode(source, u16::from_le_bytes)),
        (None, b"PAR1") => Err("it is a Parquet file: convert it to JSON Lines, for example with DuckDB".to_owned()),
        (None, _) => Ok(source),
    }
}

/// The first bytes, and a source that still has them.
fn peek(mut source: Source) -> Result<(Vec<u8>, Source), String> {
    let mut start = Vec::new();
    let read = source.by_ref().take(RECOGNISED_BYTES as u64).read_to_end(&mut start);
    read.map_err(|error| unreadable(&error))?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(source))))
}

/// Converts UTF-16 to UTF-8. What is invalid stays invalid, so that [`utf8`] finds its line.
struct Utf16 {
    source: BufReader<Source>,
    unit: fn([u8; 2]) -> u16,
    converted: Cursor<Vec<u8>>,
}

impl Utf16 {
    const INVALID: u8 = 0xff;
    const UNITS: usize = 4096;

    fn decode(source: Source, unit: fn([u8; 2]) -> u16) -> Source {
        Box::new(Self {
            source: BufReader::new(source),
            unit,
            converted: Cursor::default(),
        })
    }

    fn convert(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.source
            .by_ref()
            .take(2 * Self::UNITS as u64)
            .read_to_end(&mut bytes)?;
        let begins_pair = |last: &[u8; 2]| (0xd800..0xdc00).contains(&(self.unit)(*last));
        if bytes.last_chunk().is_some_and(begins_pair) {
            self.source.by_ref().take(2).read_to_end(&mut bytes)?;
        }
        let (units, odd) = bytes.as_chunks();
        let mut converted = Vec::new();
        for character in char::decode_utf16(units.iter().copied().map(self.unit)) {
            match character {
                Ok(character) => converted.extend(character.encode_utf8(&mut [0; 4]).as_bytes()),
                Err(_) => converted.push(Self::INVALID),
            }
        }
        converted.extend(odd.iter().map(|_| Self::INVALID));
        Ok(converted)
    }
}

impl Read for Utf16 {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.converted.fill_buf()?.is_empty() {
            self.converted = Cursor::new(self.convert()?);
        }
        self.converted.read(buffer)
    }
}
