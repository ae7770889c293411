//! The Protocol Buffers wire format, for the few calls to Qdrant's internal gRPC port.

/// Encodes a length-delimited field: a string or a nested message.
pub(crate) fn bytes_field(field: u64, value: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    push_varint(&mut encoded, (field << 3) | 2);
    push_varint(&mut encoded, value.len() as u64);
    encoded.extend_from_slice(value);
    encoded
}

/// Encodes a varint field.
pub(crate) fn number_field(field: u64, value: u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    push_varint(&mut encoded, field << 3);
    push_varint(&mut encoded, value);
    encoded
}

fn push_varint(message: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        message.push(number as u8 | 0x80);
        number >>= 7;
    }
    message.push(number as u8);
}

/// The message in the body of a gRPC response.
pub(crate) fn message(body: &[u8]) -> Option<&[u8]> {
    // We ask for no compression, so the first byte is zero; the length follows.
    let (head, message) = body.split_at_checked(5)?;
    let length = u32::from_be_bytes(head.strip_prefix(&[0])?.try_into().ok()?);
    message.get(..usize::try_from(length).ok()?)
}

/// Every occurrence of a length-delimited field.
pub(crate) fn repeated(message: &[u8], field: u64) -> Option<Vec<&[u8]>> {
    let all = fields(message)?.into_iter();
    let wanted = all.filter(|(number, _)| *number == field);
    wanted.map(|(_, value)| value.bytes()).collect()
}

/// A nested message that must be present.
pub(crate) fn nested(message: &[u8], field: u64) -> Option<&[u8]> {
    repeated(message, field)?.pop()
}

/// A varint field. Encoders omit a zero.
pub(crate) fn number(message: &[u8], field: u64) -> Option<u64> {
    let mut all = fields(message)?.into_iter();
    let found = all.find(|(number, _)| *number == field);
    found.map_or(Some(0), |(_, value)| value.number())
}

/// The value of a field, as it is written.
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    fn number(&self) -> Option<u64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Bytes(_) => None,
        }
    }

    fn bytes(&self) -> Option<&'a [u8]> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            Self::Number(_) => None,
        }
    }
}

/// The fields of a message, with their numbers.
fn fields(mut message: &[u8]) -> Option<Vec<(u64, Value<'_>)>> {
    let mut all = Vec::new();
    while !message.is_empty() {
        let key = varint(&mut message)?;
        let length = match key & 7 {
            0 => {
                all.push((key >> 3, Value::Number(varint(&mut message)?)));
                continue;
            }
            1 => 8,
            2 => usize::try_from(varint(&mut message)?).ok()?,
            5 => 4,
            _ => return None,
        };
        let (bytes, rest) = message.split_at_checked(length)?;
        all.push((key >> 3, Value::Bytes(bytes)));
        message = rest;
    }
    Some(all)
}

fn varint(message: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = message.split_first()?;
        *message = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}
