//! Tests conditional PUTs against a server that drops connections.

use std::convert::Infallible;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use super::{S3Store, TRIES};
use crate::testing::{key, moto};
use crate::{Prefix, Store as _, StoreError};

/// A bucket with room for one object.
#[derive(Default)]
struct Bucket {
    /// The object's metadata headers, and its content.
    object: Option<(String, Vec<u8>)>,
    puts: u32,
    /// How many PUTs get no response.
    drops: u32,
    is_stored_before_the_drop: bool,
}

impl Bucket {
    fn serve(&mut self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body)?;
        let method = head.first().and_then(|line| line.split(' ').next());
        let nothing = (String::new(), Vec::new());
        let (status, (metadata, content)) = match (method, self.object.clone()) {
            (Some("PUT"), object) => {
                assert!(
                    head.iter().any(|line| line == "if-none-match: *"),
                    "{head:?}"
                );
                self.puts += 1;
                let is_dropped = self.puts <= self.drops;
                if !is_dropped || self.is_stored_before_the_drop {
                    let metadata = head.iter().filter(|line| line.starts_with("x-amz-meta-"));
                    let metadata = metadata.map(|line| line.clone() + "\r\n").collect();
                    self.object.get_or_insert((metadata, body));
                }
                if is_dropped {
                    return Ok(());
                }
                (object.map_or(200, |_| 412), nothing)
            }
            (_, Some(object)) => (200, object),
            (_, None) => (404, nothing),
        };
        write!(
            stream,
            "HTTP/1.1 {status} \r\nconnection: close\r\netag: \"1\"\r\n\
             last-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n{metadata}content-length: {}\r\n\r\n",
            content.len()
        )?;
        if method == Some("GET") {
            stream.write_all(&content)?;
        }
        Ok(())
    }
}

fn store_with(bucket: Bucket) -> (S3Store, Arc<Mutex<Bucket>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let variables = moto::variables(listener.local_addr().unwrap().port());
    let bucket = Arc::new(Mutex::new(bucket));
    let served = Arc::clone(&bucket);
    std::thread::spawn(move || -> io::Result<Infallible> {
        loop {
            let (stream, _) = listener.accept()?;
            served.lock().unwrap().serve(&stream)?;
        }
    });
    (
        S3Store::new("bucket", Prefix::root(), variables).unwrap(),
        bucket,
    )
}

fn put_whole(store: &S3Store) -> Result<(), StoreError> {
    store.create_blob(&key("a"), b"pack".to_vec())
}

fn put_streamed(store: &S3Store) -> Result<(), StoreError> {
    let mut writer = store.begin(&key("a"))?;
    writer.write(b"pack")?;
    writer.finish()
}

#[test]
fn a_put_without_a_response_is_repeated() {
    for put in [put_whole, put_streamed] {
        for is_stored_before_the_drop in [false, true] {
            for drops in 0..TRIES {
                let (store, bucket) = store_with(Bucket {
                    drops,
                    is_stored_before_the_drop,
                    ..Bucket::default()
                });
                put(&store).unwrap();
                let bucket = bucket.lock().unwrap();
                assert_eq!(bucket.object.as_ref().unwrap().1, b"pack");
                assert_eq!(bucket.puts, drops + 1);
            }
        }
    }
}

#[test]
fn a_put_that_never_gets_a_response_ends_with_an_unknown_outcome() {
    for put in [put_whole, put_streamed] {
        let (store, bucket) = store_with(Bucket {
            drops: u32::MAX,
            ..Bucket::default()
        });
        let error = put(&store).unwrap_err();
        assert!(error.may_have_succeeded(), "{error:?}");
        assert_eq!(bucket.lock().unwrap().puts, TRIES);
    }
}
