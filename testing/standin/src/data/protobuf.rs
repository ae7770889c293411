//! A minimal Protocol Buffers encoder and decoder. It shares no code with `qdrant-api`, so that it checks that crate's
//! messages independently.

/// Encodes a length-delimited protobuf field.
pub(crate) fn bytes(field: u64, value: &[u8]) -> Vec<u8> {
    [
        &varint((field << 3) | 2),
        &varint(value.len() as u64),
        value,
    ]
    .concat()
}

/// Encodes a varint protobuf field.
pub(crate) fn number(field: u64, value: u64) -> Vec<u8> {
    [varint(field << 3), varint(value)].concat()
}

/// Frames a message as the body of a gRPC response.
pub(crate) fn frame(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), message].concat()
}

/// Encodes a number as a protobuf varint, without a field tag.
pub(crate) fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

/// The decoded fields of a protobuf message, each with its field number.
#[derive(Debug)]
pub(crate) struct Fields<'a>(Vec<(u64, Field<'a>)>);

#[derive(Debug)]
enum Field<'a> {
    /// A varint or a fixed 64-bit value.
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> Fields<'a> {
    /// Decodes a protobuf message; `None` if it is malformed.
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

    /// The field number of the message's first field.
    pub(crate) fn first(&self) -> Option<u64> {
        self.0.first().map(|(field, _)| *field)
    }

    /// The value of the numeric field with this field number.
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

    /// Decodes the nested message in the field with this number.
    pub(crate) fn nested(&self, field: u64) -> Option<Self> {
        Self::of(self.all(field).next()?)
    }

    /// The value of the string field with this number.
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
