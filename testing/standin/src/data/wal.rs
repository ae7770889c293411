//! A replica's write-ahead log, in Qdrant's files and framing (upstream lib/wal/src/segment.rs and lib.rs). An entry is
//! a CBOR map with the clock tag, as in Qdrant, but its operation is the stand-in's own.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use minicbor::{Decoder, Encoder};
use serde_json::Value;

use super::clocks::{Ticks, advance, key, peer_and_clock};

/// Far less than Qdrant's 32 MiB, so that tests see files being closed and deleted.
const CAPACITY: u64 = 32 << 10;
/// Qdrant's default `flush_interval_sec`. After a flush, it deletes all closed files but the newest.
pub(super) const FLUSH: Duration = Duration::from_secs(5);
/// The content of a file without entries: the magic, the version and the seed.
pub(crate) const EMPTY: &[u8] = b"wal\0seed";

#[derive(Debug)]
pub(crate) struct Wal {
    directory: PathBuf,
    /// When each closed file was closed, by its first index.
    closed: BTreeMap<u64, Instant>,
    number: u64,
    file: File,
    end: End,
    /// The index of the open file's first entry.
    first: u64,
}

/// The offset and the CRC after the last valid entry of a file, and the number of entries.
#[derive(Clone, Copy, Debug)]
struct End {
    offset: u64,
    crc: u32,
    entries: u64,
}

fn frame(previous: u32, data: &[u8]) -> (Vec<u8>, u32) {
    let mut framed = [&(data.len() as u64).to_le_bytes(), data].concat();
    framed.resize((framed.len() + 4).next_multiple_of(8) - 4, 0);
    let crc = crc32c::crc32c_append(!previous.reverse_bits(), &framed);
    framed.extend(crc.to_le_bytes());
    (framed, crc)
}

fn parse(file: &[u8]) -> io::Result<(Vec<&[u8]>, End)> {
    let header = file
        .strip_prefix(b"wal\0")
        .and_then(<[u8]>::split_first_chunk);
    let (seed, mut rest) = header.ok_or_else(|| io::Error::other("Illegal segment header"))?;
    let (mut all, mut crc) = (Vec::new(), u32::from_le_bytes(*seed));
    while let Some((length, data)) = rest.split_first_chunk()
        && let Some(data) = data.get(..u64::from_le_bytes(*length) as usize)
        && let (framed, next) = frame(crc, data)
        && let Some(after) = rest.strip_prefix(framed.as_slice())
    {
        all.push(data);
        (rest, crc) = (after, next);
    }
    let (offset, entries) = ((file.len() - rest.len()) as u64, all.len() as u64);
    Ok((
        all,
        End {
            offset,
            crc,
            entries,
        },
    ))
}

fn numbered(directory: &Path, prefix: &str) -> io::Result<Vec<u64>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        all.extend(
            name.to_str()
                .and_then(|it| it.strip_prefix(prefix)?.parse::<u64>().ok()),
        );
    }
    all.sort_unstable();
    Ok(all)
}

/// Also creates the next file ahead of time (segment_creator.rs).
fn open_file(directory: &Path, number: u64) -> io::Result<(File, End)> {
    let [path, ahead] = [number, number + 1].map(|it| directory.join(format!("open-{it}")));
    for missing in [&path, &ahead].into_iter().filter(|it| !it.exists()) {
        fs::write(directory.join("tmp-open"), EMPTY)?;
        fs::rename(directory.join("tmp-open"), missing)?;
    }
    let end = parse(&fs::read(&path)?)?.1;
    Ok((OpenOptions::new().write(true).open(path)?, end))
}

impl Wal {
    pub(crate) fn open(directory: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&directory)?;
        let closed = numbered(&directory, "closed-")?;
        let first = match closed.last() {
            Some(index) => {
                index
                    + parse(&fs::read(directory.join(format!("closed-{index}")))?)?
                        .1
                        .entries
            }
            None => 0,
        };
        let number = numbered(&directory, "open-")?.first().copied().unwrap_or(1);
        let (file, end) = open_file(&directory, number)?;
        let closed = closed
            .into_iter()
            .map(|index| (index, Instant::now()))
            .collect();
        Ok(Self {
            directory,
            closed,
            number,
            file,
            end,
            first,
        })
    }

    pub(crate) fn next_index(&self) -> u64 {
        self.first + self.end.entries
    }

    pub(crate) fn append(&mut self, entry: &[u8]) -> io::Result<()> {
        if self.end.entries > 0 && self.end.offset + entry.len() as u64 > CAPACITY {
            let (file, end) = open_file(&self.directory, self.number + 1)?;
            let closed = self.directory.join(format!("closed-{}", self.first));
            fs::rename(self.directory.join(format!("open-{}", self.number)), closed)?;
            self.closed.insert(self.first, Instant::now());
            (self.first, self.number) = (self.next_index(), self.number + 1);
            (self.file, self.end) = (file, end);
        }
        let (framed, crc) = frame(self.end.crc, entry);
        self.file.write_all_at(&framed, self.end.offset)?;
        let (offset, entries) = (self.end.offset + framed.len() as u64, self.end.entries + 1);
        self.end = End {
            offset,
            crc,
            entries,
        };
        Ok(())
    }

    pub(crate) fn delete_flushed(&mut self) -> io::Result<()> {
        while self.closed.len() > 1
            && let Some(oldest) = self
                .closed
                .first_entry()
                .filter(|it| it.get().elapsed() > FLUSH)
        {
            fs::remove_file(
                self.directory
                    .join(format!("closed-{}", oldest.remove_entry().0)),
            )?;
        }
        Ok(())
    }
}

/// Appends an entry to the log in `directory` behind the back of the Qdrant that owns it, real or not.
///
/// # Errors
/// The log cannot be read or written.
pub fn append_from_outside(directory: &Path, entry: &[u8]) -> io::Result<()> {
    let Wal { file, end, .. } = Wal::open(directory.to_owned())?;
    file.write_all_at(&frame(end.crc, entry).0, end.offset)
}

pub(crate) fn encode(points: &[Value], tag: &Ticks) -> io::Result<Vec<u8>> {
    let mut entry = Encoder::new(Vec::new());
    let mut write = || -> Result<(), minicbor::encode::Error<_>> {
        entry.begin_map()?;
        // Qdrant's form of a deletion, whose IDs the entrypoint only counts.
        if !points.is_empty() && points.iter().all(super::store::deletes) {
            entry.str("delete_points")?.map(1)?.str("ids")?;
            entry.array(points.len() as u64)?;
            for _ in points {
                entry.null()?;
            }
        }
        entry
            .str("points")?
            .str(&serde_json::json!(points).to_string())?;
        entry.str("ids")?.begin_array()?;
        for id in points.iter().filter_map(|point| point.get("id")) {
            match (
                id.as_u64(),
                id.as_str().and_then(|it| it.parse::<uuid::Uuid>().ok()),
            ) {
                (Some(number), _) => entry.u64(number)?,
                (None, uuid) => entry.bytes(uuid.unwrap_or_default().as_bytes())?,
            };
        }
        entry.end()?;
        if let Some((key, tick)) = tag.first_key_value() {
            let (peer, clock) = peer_and_clock(*key);
            entry.str("clock_tag")?.map(3)?.str("peer_id")?.u64(peer)?;
            entry
                .str("clock_id")?
                .u64(clock)?
                .str("clock_tick")?
                .u64(*tick)?;
        }
        entry.end().map(drop)
    };
    write().map_err(io::Error::other)?;
    Ok(entry.into_writer())
}

/// Reads what [`encode`] writes after the points.
fn decode_tag(mut entry: Decoder<'_>) -> Result<Ticks, minicbor::decode::Error> {
    while entry
        .datatype()
        .is_ok_and(|it| it == minicbor::data::Type::String)
    {
        if entry.str()? == "clock_tag" {
            entry.map()?;
            let mut number = || entry.skip().and_then(|()| entry.u64());
            return Ok([(key(number()?, number()?), number()?)].into());
        }
        entry.skip()?;
    }
    Ok(Ticks::new())
}

/// The points of the entries in a snapshot's closed files, by their first index, and the index after them.
pub(crate) fn replay(
    files: &BTreeMap<u64, Vec<u8>>,
    ticks: &mut Ticks,
) -> io::Result<(Vec<Value>, u64)> {
    let (mut points, mut next) = (Vec::new(), files.keys().next().copied().unwrap_or(1));
    for (index, file) in files {
        if *index != next {
            return Err(io::Error::other(format!(
                "missing segment(s) containing wal entries {next} to {index}"
            )));
        }
        for entry in parse(file)?.0 {
            let mut entry = Decoder::new(entry);
            let operation = match entry.map().and_then(|_| entry.str()) {
                Ok("delete_points") => entry.skip().and_then(|()| entry.str()),
                operation => operation,
            };
            // A fold also defines its vectors and indexes, which the stand-in keeps only for the collection.
            let operation = operation.map_err(io::Error::other)?;
            if !operation.ends_with("_vector_name") && !operation.ends_with("_index") {
                let text = entry.str().map_err(io::Error::other)?;
                points.extend(serde_json::from_str::<Vec<Value>>(text)?);
                advance(ticks, &decode_tag(entry).map_err(io::Error::other)?);
            }
            next += 1;
        }
    }
    Ok((points, next))
}
