//! Evaluates the driver's Erlang scripts on a RabbitMQ node, as `rabbitmqctl eval` does.
//!
//! A script checks all queues in one round trip, and a change completes even if the agent stops. Scripts are constants;
//! queue and node names reach them only as JSON data.

use std::io;

use erl_dist::{
    message::Message,
    term::{Atom, Binary, FixInteger, List, Mfa, Pid, Reference, Term, Tuple},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::erlang_handshake::{self, Stream};
use crate::servers::{
    client::{tls::TlsFiles, url::Url},
    driver::Fault,
};

/// Limit for one message. A queue takes about 300 bytes of the inventory, so this allows 50,000.
const MAX_MESSAGE: usize = 16 << 20;
/// The first byte of a distribution message that does not use the atom cache.
const PASS_THROUGH: u8 = 112;
/// Characters of an Erlang exception that are reported.
const MAX_ERROR: usize = 300;

/// A connection to one RabbitMQ node. The agent connects as a hidden Erlang node, so the other nodes do not see it.
pub(super) struct Node {
    /// The node's name, `rabbit@HOST`.
    pub(super) name: String,
    stream: Box<dyn Stream>,
    agent: Pid,
    calls: u32,
}

impl Node {
    pub(super) async fn connect(url: &Url, files: &TlsFiles, cookie: &str) -> Result<Self, Fault> {
        let (stream, name, agent) = erlang_handshake::connect(url, files, cookie).await?;
        Ok(Self {
            name,
            stream,
            agent,
            calls: 0,
        })
    }

    /// Evaluates `script` with the variable `Input` bound to `input`, and returns the value of its last expression.
    pub(super) async fn evaluate<T: DeserializeOwned>(
        &mut self,
        script: &'static str,
        input: &(impl Serialize + Sync),
    ) -> Result<T, Fault> {
        // A local group leader keeps log messages on the node instead of forwarding them to the agent.
        let source = format!(
            "group_leader(whereis(init), self()), Input = rabbit_json:decode(Json), \
             iolist_to_binary(rabbit_json:encode(begin {} end)).",
            script.trim_end().trim_end_matches('.')
        );
        let json = serde_json::to_vec(input).map_err(Fault::not_understood)?;
        let inner = list([tuple([atom("Json"), Binary::from(json).into()])]);
        let outer = list([
            tuple([atom("Bindings"), inner]),
            tuple([atom("Source"), Binary::from(source.into_bytes()).into()]),
        ]);
        let result = self
            .call("erl_eval", "expr", vec![interpreter(), outer])
            .await?;
        match fields(&result) {
            [_, Term::Binary(json), _] => {
                serde_json::from_slice(&json.bytes).map_err(Fault::not_understood)
            }
            _ => Err(unexpected(&result)),
        }
    }

    /// Calls a function as `erpc:call/4` does: in a monitored process whose exit reason holds the result.
    async fn call(
        &mut self,
        module: &str,
        function: &str,
        arguments: Vec<Term>,
    ) -> Result<Term, Fault> {
        self.calls += 1;
        let agent = self.agent.clone();
        let call = Reference {
            node: agent.node.clone(),
            id: vec![self.calls, 0, 0],
            creation: agent.creation,
        };
        let run = Mfa {
            module: "erpc".into(),
            function: "execute_call".into(),
            arity: FixInteger::from(4),
        };
        let arguments = List::from(vec![
            call.clone().into(),
            atom(module),
            atom(function),
            list(arguments),
        ]);
        let options = List::from(vec![atom("monitor")]);
        let mut request = vec![PASS_THROUGH];
        Message::spawn_request(call.clone(), agent.clone(), agent, run, options, arguments)
            .write_into(&mut request)
            .map_err(Fault::not_understood)?;
        self.send(&request).await.map_err(|error| broken(&error))?;
        loop {
            if let Some(Message::MonitorPExit(exit)) = self.receive().await?
                && exit.reference == call
            {
                return match fields(&exit.reason) {
                    [_, kind, value] if *kind == atom("return") => Ok(value.clone()),
                    [_, _, exception @ ..] => Err(unexpected(&tuple(exception.to_vec()))),
                    _ => Err(unexpected(&exit.reason)),
                };
            }
        }
    }

    async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        let length = u32::try_from(message.len()).map_err(io::Error::other)?;
        self.stream
            .write_all(&[&length.to_be_bytes(), message].concat())
            .await?;
        self.stream.flush().await
    }

    /// Reads the next distribution message; `None` for a keepalive.
    async fn receive(&mut self) -> Result<Option<Message>, Fault> {
        let length = self
            .stream
            .read_u32()
            .await
            .map_err(|error| broken(&error))? as usize;
        if length > MAX_MESSAGE {
            return Err(Fault::TooLong(MAX_MESSAGE));
        }
        let mut message = vec![0; length];
        self.stream
            .read_exact(&mut message)
            .await
            .map_err(|error| broken(&error))?;
        match message.split_first() {
            None => Ok(None),
            Some((&PASS_THROUGH, mut body)) => Message::read_from(&mut body)
                .map(Some)
                .map_err(Fault::not_understood),
            Some((tag, _)) => Err(Fault::not_understood(format!(
                "distribution message type {tag}"
            ))),
        }
    }
}

/// Builds the syntax tree of an Erlang expression that scans, parses and evaluates `Source` with `Bindings`.
fn interpreter() -> Term {
    let number = |value: i32| Term::from(FixInteger::from(value));
    let leaf = |kind, value| tuple([atom(kind), number(0), value]);
    let call = |module, function, arguments: Vec<Term>| {
        let name = tuple([
            atom("remote"),
            number(0),
            leaf("atom", atom(module)),
            leaf("atom", atom(function)),
        ]);
        tuple([atom("call"), number(0), name, list(arguments)])
    };
    let value_of = |result| {
        call(
            "erlang",
            "element",
            vec![leaf("integer", number(2)), result],
        )
    };
    let text = call(
        "erlang",
        "binary_to_list",
        vec![leaf("var", atom("Source"))],
    );
    let tokens = value_of(call("erl_scan", "string", vec![text]));
    let expressions = value_of(call("erl_parse", "parse_exprs", vec![tokens]));
    value_of(call(
        "erl_eval",
        "exprs",
        vec![expressions, leaf("var", atom("Bindings"))],
    ))
}

fn atom(name: &str) -> Term {
    Atom::from(name).into()
}

fn list(elements: impl Into<Vec<Term>>) -> Term {
    List::from(elements.into()).into()
}

fn tuple(elements: impl Into<Vec<Term>>) -> Term {
    Tuple::from(elements.into()).into()
}

fn fields(term: &Term) -> &[Term] {
    if let Term::Tuple(tuple) = term {
        &tuple.elements
    } else {
        &[]
    }
}

fn unexpected(term: &Term) -> Fault {
    Fault::NotUnderstood(
        term.to_string()
            .chars()
            .filter(|char| !char.is_control())
            .take(MAX_ERROR)
            .collect(),
    )
}

fn broken(error: &io::Error) -> Fault {
    Fault::Broken(error.to_string())
}
