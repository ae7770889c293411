//! One file on its way into the repository: cut into chunks where its content says so, so that what has not
//! changed is cut as before and found again.

use std::sync::Arc;

use fastcdc::v2020::FastCDC;

use super::pack::Of;
use super::packer::Packer;
use super::tree::Entry;
use super::{Error, Id, Repository};

/// Chunks as restic has them.
const SMALLEST: u32 = 512 * 1024;
const USUAL: u32 = 1024 * 1024;
const LARGEST: u32 = 4 * 1024 * 1024;

/// A file that is being written. If it is dropped before [`Writer::finish`], the next writer reuses most of what
/// it has uploaded. A prune marks the rest once it is no longer young.
pub struct Writer {
    repository: Arc<Repository>,
    /// Not cut yet.
    rest: Vec<u8>,
    size: u64,
    content: Vec<Id>,
    /// Where the present span begins: in `content`, and in bytes.
    span: (usize, u64),
    packer: Packer,
}

/// A stretch of a file in chunks of its own, which a later file can have without anybody reading it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    chunks: Vec<Id>,
    size: u64,
}

/// What a file came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The folder that holds it and nothing else.
    pub tree: Id,
    /// Its size in bytes.
    pub size: u64,
    /// What was new of it, in bytes, packed.
    pub added: u64,
}

impl Repository {
    /// Begins to write a file.
    ///
    /// # Errors
    /// The index could not be read.
    pub fn write(self: &Arc<Self>) -> Result<Writer, Error> {
        self.refresh()?;
        Ok(Writer {
            repository: Arc::clone(self),
            rest: Vec::new(),
            size: 0,
            content: Vec::new(),
            span: (0, 0),
            packer: Packer::resumable(),
        })
    }
}

impl Writer {
    /// Appends `bytes`.
    ///
    /// # Errors
    /// After any error this can only be dropped.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.size += bytes.len() as u64;
        self.rest.extend_from_slice(bytes);
        // With less than the largest chunk in sight the cut would depend on how the bytes come.
        while self.rest.len() >= LARGEST as usize {
            self.cut()?;
        }
        Ok(())
    }

    /// Ends a chunk here, and gives all that was pushed since the last such end.
    ///
    /// # Errors
    /// As [`Writer::push`].
    pub fn end_span(&mut self) -> Result<Span, Error> {
        while !self.rest.is_empty() {
            self.cut()?;
        }
        let (first, offset) = std::mem::replace(&mut self.span, (self.content.len(), self.size));
        Ok(Span {
            chunks: self.content.get(first..).unwrap_or_default().to_vec(),
            size: self.size - offset,
        })
    }

    /// Whether all of a span of an earlier file is there to stay.
    #[must_use]
    pub fn may_reuse(&self, span: &Span) -> bool {
        span.chunks.iter().all(|id| self.repository.has(*id))
    }

    /// The same of an earlier file as a whole.
    ///
    /// # Errors
    /// Those of the place.
    pub fn may_reuse_file(&self, tree: Id) -> Result<bool, Error> {
        match self.repository.is_whole(tree, false) {
            Err(Error::Damaged { .. }) => Ok(false),
            known => known,
        }
    }

    /// Appends a span of an earlier file. [`Repository::keep`] looks again whether it is there.
    ///
    /// # Errors
    /// As [`Writer::push`].
    pub fn reuse(&mut self, span: &Span) -> Result<(), Error> {
        self.end_span()?;
        self.content.extend(&span.chunks);
        self.size += span.size;
        self.end_span().map(drop)
    }

    fn cut(&mut self) -> Result<(), Error> {
        let chunker = FastCDC::new(&self.rest, SMALLEST, USUAL, LARGEST);
        let (_, length) = chunker.cut(0, self.rest.len());
        let chunk = self.rest.drain(..length.clamp(1, self.rest.len()));
        let id = self
            .packer
            .add(&self.repository, Of::Data, chunk.as_slice())?;
        self.content.push(id);
        Ok(())
    }

    /// Says that there are no more bytes. The file is durable, under this name in a folder of its own, when this
    /// returns.
    ///
    /// # Errors
    /// Nothing refers to what was written.
    pub fn finish(mut self, name: &str) -> Result<Written, Error> {
        self.end_span()?;
        let file = Entry::file(name, self.size, self.content);
        let tree = self.packer.folder(&self.repository, vec![file])?;
        let added = self.packer.finish(&self.repository)?;
        Ok(Written {
            tree,
            size: self.size,
            added,
        })
    }
}
