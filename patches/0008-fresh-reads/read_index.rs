//! Requests Raft's read index from the consensus thread.

use collection::{fresh_reads, read_lease};
use raft::INVALID_ID;
use raft::eraftpb::{Entry, Message as RaftMessage, MessageType};
use tokio::runtime::Handle;
use tokio::sync::mpsc::Sender;

use crate::consensus::Message;

/// Starts the task that requests a read index whenever one is awaited. Call it once, in cluster mode only.
pub fn start(runtime: &Handle, consensus: &Sender<Message>) {
    if fresh_reads::switch_on() {
        log::info!("Reads wait until Raft has confirmed that this node is up to date");
    }
    if read_lease::switch_on() {
        runtime.spawn(read_lease::renew_through_raft());
    }
    let consensus = consensus.clone();
    runtime.spawn(fresh_reads::put_questions(move |question| {
        let consensus = consensus.clone();
        async move {
            let message = Message::FromPeer(Box::new(read_index(question)));
            consensus.send(message).await.is_ok()
        }
    }));
}

/// Raft treats a message without a sender as local.
fn read_index(question: Vec<u8>) -> RaftMessage {
    RaftMessage {
        msg_type: MessageType::MsgReadIndex as i32,
        entries: vec![Entry {
            data: question,
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Whether a message is part of a read index request. Only those requests add a context to heartbeats.
pub fn is_for_a_proof(message: &Message) -> bool {
    let Message::FromPeer(message) = message else {
        return false;
    };
    let kind = message.get_msg_type();
    let heartbeat = matches!(
        kind,
        MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
    );
    matches!(
        kind,
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
    ) || heartbeat && !message.context.is_empty()
}

/// Whether this node has sent the message to itself, so that it is no sign of contact with a peer.
pub fn is_own_request(message: &Message) -> bool {
    matches!(message, Message::FromPeer(message)
        if message.get_msg_type() == MessageType::MsgReadIndex && message.from == INVALID_ID)
}
