//! The Protocol Buffers wire format. It shares no code with `qdrant-api`, whose messages it checks.

/// A length-delimited field.
pub(crate) fn bytes(field: u64, value: &[u8]) -> Vec<u8> {
    [
        &varint((field << 3) | 2),
        &varint(value.len() as u64),
        value,
    ]
    .concat()
}

/// A varint field.
pub(crate) fn number(field: u64, value: u64) -> Vec<u8> {
    [varint(field << 3), varint(value)].concat()
}

/// The body of a gRPC response with this message.
pub(crate) fn frame(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), message].concat()
}

/// An element of a packed list of integers.
pub(crate) fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

/// The fields of a message.
#[derive(Debug)]
pub(crate) struct Fields<'a>(Vec<(u64, Field<'a>)>);

#[derive(Debug)]
enum Field<'a> {
    /// A varint, or 64 fixed bits.
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> Fields<'a> {
    /// Decodes a message.
    pub(crate) fn of(mut message: &'a [u8]) -> Option<Self> {
        let mut fields = Vec::new();
        while !message.is_empty() {
            let key = read_varint(&mut message)?;
            let field = match key & 7 {
                0 => Field::Number(read_varint(&mut message)?),
                1 => Field::Number(u64::from_le_bytes(message.split_off(..8)?.try_into().ok()?)),
                2 => {
                    let length = usize::try_from(read_varint(&mut message)?).ok()?;
                    Field::Bytes(message.split_off(..length)?)
                }
                _ => return None,
            };
            fields.push((key >> 3, field));
        }
        Some(Self(fields))
    }

    /// The number of the first field.
    pub(crate) fn first(&self) -> Option<u64> {
        self.0.first().map(|(field, _)| *field)
    }

    /// A numeric field.
    pub(crate) fn number(&self, wanted: u64) -> Option<u64> {
        self.0.iter().find_map(|(field, value)| match value {
            Field::Number(number) if *field == wanted => Some(*number),
            _ => None,
        })
    }

    /// Every occurrence of a length-delimited field.
    pub(crate) fn all(&self, wanted: u64) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().filter_map(move |(field, value)| match value {
            Field::Bytes(bytes) if *field == wanted => Some(*bytes),
            _ => None,
        })
    }

    /// A nested message.
    pub(crate) fn nested(&self, field: u64) -> Option<Self> {
        Self::of(self.all(field).next()?)
    }

    /// A string field.
    pub(crate) fn text(&self, field: u64) -> Option<String> {
        String::from_utf8(self.all(field).next()?.to_vec()).ok()
    }
}

fn read_varint(message: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = message.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}
