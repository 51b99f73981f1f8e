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
use crate::{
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

        // The node evaluates the interpreter, which in turn evaluates the source. Each has variables of its own.
        let json = serde_json::to_vec(input).map_err(Fault::not_understood)?;
        let script_bindings = list([tuple([atom("Json"), Binary::from(json).into()])]);
        let interpreter_bindings = list([
            tuple([atom("Bindings"), script_bindings]),
            tuple([atom("Source"), Binary::from(source.into_bytes()).into()]),
        ]);
        let result = self
            .call(
                "erl_eval",
                "expr",
                vec![interpreter(), interpreter_bindings],
            )
            .await?;

        // `erl_eval:expr/2` returns `{value, Value, Bindings}`.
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
        let reference = Reference {
            node: agent.node.clone(),
            id: vec![self.calls, 0, 0],
            creation: agent.creation,
        };

        let entry_point = Mfa {
            module: "erpc".into(),
            function: "execute_call".into(),
            arity: FixInteger::from(4),
        };
        let arguments = List::from(vec![
            reference.clone().into(),
            atom(module),
            atom(function),
            list(arguments),
        ]);
        let options = List::from(vec![atom("monitor")]);

        let mut request = vec![PASS_THROUGH];
        Message::spawn_request(
            reference.clone(),
            agent.clone(),
            agent,
            entry_point,
            options,
            arguments,
        )
        .write_into(&mut request)
        .map_err(Fault::not_understood)?;
        self.send(&request).await.map_err(|error| broken(&error))?;

        loop {
            if let Some(Message::MonitorPExit(exit)) = self.receive().await?
                && exit.reference == reference
            {
                // The reason is `{Reference, return, Value}`, or has the class and details of an exception instead.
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
    let source = syntax_leaf("var", atom("Source"));
    let bindings = syntax_leaf("var", atom("Bindings"));

    // Each stage returns a tuple with its result in second place, such as `{ok, Tokens, End}`.
    let text = syntax_call("erlang", "binary_to_list", vec![source]);
    let tokens = second_element(syntax_call("erl_scan", "string", vec![text]));
    let expressions = second_element(syntax_call("erl_parse", "parse_exprs", vec![tokens]));
    second_element(syntax_call(
        "erl_eval",
        "exprs",
        vec![expressions, bindings],
    ))
}

/// Builds the syntax tree of a literal or a variable. As in every node, the 0 is its line number.
fn syntax_leaf(kind: &str, value: Term) -> Term {
    tuple([atom(kind), integer(0), value])
}

/// Builds the syntax tree of `module:function(arguments)`.
fn syntax_call(module: &str, function: &str, arguments: Vec<Term>) -> Term {
    let module = syntax_leaf("atom", atom(module));
    let function = syntax_leaf("atom", atom(function));
    let name = tuple([atom("remote"), integer(0), module, function]);
    tuple([atom("call"), integer(0), name, list(arguments)])
}

/// Builds the syntax tree of `erlang:element(2, expression)`.
fn second_element(expression: Term) -> Term {
    let position = syntax_leaf("integer", integer(2));
    syntax_call("erlang", "element", vec![position, expression])
}

fn integer(value: i32) -> Term {
    FixInteger::from(value).into()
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
