//! The framing of gRPC.

use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use prost::Message;
use tenure::etcd_client::proto::PbResponseHeader;
use tonic::{Status, body::Body};

/// The gRPC messages of a body, each with its prefix of five bytes.
pub(crate) struct Messages(Body, BytesMut);

impl Messages {
    pub(crate) fn of(body: Body) -> Self {
        Self(body, BytesMut::new())
    }

    pub(crate) async fn next(&mut self) -> Result<Bytes, Status> {
        loop {
            let length = self.1.get(1..5).map(|mut length| 5 + length.get_u32() as usize);
            if let Some(length) = length.filter(|length| *length <= self.1.len()) {
                return Ok(self.1.split_to(length).freeze());
            }
            let frame = self.0.frame().await.ok_or(Status::ok(""))??;
            self.1.extend(frame.into_data());
        }
    }
}

pub(crate) fn decode<T: Message + Default>(message: &Bytes) -> T {
    T::decode(&message[5..]).unwrap()
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    with_prefix(&message.encode_to_vec())
}

/// Changes the header of a reply of any type, which is its first field.
pub(crate) fn change_header(reply: &Bytes, change: impl FnOnce(&mut PbResponseHeader)) -> Bytes {
    let (tag, mut rest) = reply[5..].split_at(1);
    let mut header = PbResponseHeader::decode_length_delimited(&mut rest).unwrap();
    change(&mut header);
    with_prefix(&[tag, &header.encode_length_delimited_to_vec(), rest].concat())
}

fn with_prefix(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}
