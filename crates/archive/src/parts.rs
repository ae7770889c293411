//! Cuts a shard snapshot between its segments, so that a disk which is too small for all can take some at a time.

use std::collections::VecDeque;

use super::{ArchiveDefect, EntryPart, Splitter};

/// The output of a [`Cutter`].
#[derive(Debug, PartialEq, Eq)]
pub enum Piece {
    Bytes(Vec<u8>),
    /// The next bytes begin a segment of the next part. Only the last part has the entries that follow the segments.
    Cut,
}

/// Passes every byte on, and cuts before the first segment that begins after `part_bytes` of a part.
pub struct Cutter {
    splitter: Splitter,
    part_bytes: u64,
    in_part: u64,
    segment: Option<String>,
    output: VecDeque<Piece>,
}

impl Cutter {
    pub fn new(part_bytes: u64) -> Self {
        Self {
            splitter: Splitter::default(),
            part_bytes,
            in_part: 0,
            segment: None,
            output: VecDeque::new(),
        }
    }

    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ArchiveDefect> {
        let take = |part: EntryPart<'_>| {
            let bytes = match part {
                EntryPart::Headers { path, bytes, .. } => {
                    let segment = path
                        .strip_prefix("segments/")
                        .and_then(|it| it.split('/').next());
                    if let Some(segment) = segment.filter(|it| !it.is_empty()) {
                        let before = self.segment.replace(segment.to_owned());
                        if before.is_some_and(|it| it != segment) && self.in_part >= self.part_bytes
                        {
                            self.output.push_back(Piece::Cut);
                            self.in_part = 0;
                        }
                    }
                    bytes
                }
                EntryPart::Body(bytes) => bytes,
                EntryPart::End => return Ok(()),
            };
            self.in_part += bytes.len() as u64;
            match self.output.back_mut() {
                Some(Piece::Bytes(last)) => last.extend_from_slice(bytes),
                _ => self.output.push_back(Piece::Bytes(bytes.to_vec())),
            }
            Ok(())
        };
        self.splitter.push(bytes, |defect| defect, take)
    }

    /// Adds the blocks that end the archive, once all of it has been pushed.
    pub fn finish(&mut self) {
        let end = self.splitter.end_blocks().to_vec();
        self.output.push_back(Piece::Bytes(end));
    }

    pub fn pop(&mut self) -> Option<Piece> {
        self.output.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use tar::EntryType;

    use super::*;
    use crate::write::{append, finish};

    #[test]
    fn parts_end_between_segments_and_add_up_to_the_archive() {
        let mut archive = Vec::new();
        for name in [
            "segments/a/1",
            "segments/a/2",
            "segments/b/1",
            "segments/c/1",
            "wal/open-1",
        ] {
            append(&mut archive, name, EntryType::Regular, &[7; 512]).unwrap();
        }
        finish(&mut archive);
        for (part_bytes, expected) in [
            (1, &[2, 1, 3][..]),
            (2048, &[2, 4]),
            (2049, &[3, 3]),
            (9999, &[6]),
        ] {
            for length in [1, 700, archive.len()] {
                let mut cutter = Cutter::new(part_bytes);
                archive
                    .chunks(length)
                    .for_each(|it| cutter.push(it).unwrap());
                cutter.finish();
                let mut parts = vec![Vec::new()];
                while let Some(piece) = cutter.pop() {
                    match piece {
                        Piece::Bytes(bytes) => parts.last_mut().unwrap().extend(bytes),
                        Piece::Cut => parts.push(Vec::new()),
                    }
                }
                assert_eq!(parts.concat(), archive);
                assert_eq!(
                    Vec::from_iter(parts.iter().map(|it| it.len() / 1024)),
                    expected
                );
            }
        }
    }
}
