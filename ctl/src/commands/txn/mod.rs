//! `txn`: conditions and operations from stdin, in one of two forms.
//!
//! ```text
//!   val("foo") = "bar"         if                      blocks end with an empty line: etcdctl's form
//!                              key "foo" = "bar"       or with the next word, so that empty lines mean nothing
//!   put status updated         then
//!                              put status updated
//!   put status failed          else                    may be left out
//!                              put status failed
//!                              end
//! ```

mod operation;

use std::ffi::OsString;
use std::io::BufRead;

use clap::Args;
use quorate_proto::etcdserverpb as pb;

use self::operation::{parse_compare, parse_condition, parse_operation};
use crate::failure::{Exit, Failure};
use crate::globals::{CallTimeout, Context};
use crate::output::Output;

/// What stands below the flags in the help.
const SYNTAX_HELP: &str = "\
The transaction is read from stdin as three blocks, each followed by an empty line: the comparisons,
the requests to run if all comparisons succeed, and the requests to run otherwise.
Alternatively, mark the blocks with keywords; empty lines are then ignored:

  if
  key \"foo\" = \"bar\"
  then
  put status updated
  else
  put status failed
  end";

/// Flags of `txn`.
#[derive(Debug, Args)]
#[command(after_help = SYNTAX_HELP)]
pub(crate) struct Txn {
    #[arg(hide = true)]
    args: Vec<OsString>,
    /// Input transaction in interactive mode
    #[arg(short, long)]
    interactive: bool,
}

impl Txn {
    /// Reads, asks and prints.
    pub(in crate::commands) async fn run(self, context: &Context) -> Result<(), Failure> {
        if !self.args.is_empty() {
            return Err(Failure::arguments("txn command does not accept argument"));
        }
        let session = context.open(CallTimeout::Unlimited).await?;
        let request = read_txn(&mut std::io::stdin().lock(), self.interactive)?;
        let result = session.client.txn(request).await;
        let response = result.map_err(|error| Failure::rpc(&error))?;
        session.printer.print(Output::Txn(&response))
    }
}

/// Reads a transaction; the first line says in which form it is.
fn read_txn(input: &mut impl BufRead, is_interactive: bool) -> Result<pb::TxnRequest, Failure> {
    let prompt = |text: &str| {
        if is_interactive {
            crate::output::write(text.as_bytes())?;
        }
        Ok::<(), Failure>(())
    };
    prompt("compares:\n")?;
    let first = read_line(input)?;
    if first == b"if" {
        return read_keyword_form(input);
    }
    let compare = read_block(input, Some(first), parse_compare)?;
    prompt("success requests (get, put, del):\n")?;
    let success = read_block(input, None, parse_operation)?;
    prompt("failure requests (get, put, del):\n")?;
    let failure = read_block(input, None, parse_operation)?;
    Ok(pb::TxnRequest {
        compare,
        success,
        failure,
    })
}

/// Lines up to an empty one; the first may have been read.
fn read_block<T>(
    input: &mut impl BufRead,
    mut first: Option<Vec<u8>>,
    parse: impl Fn(&[u8]) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut items = Vec::new();
    loop {
        let line = match first.take() {
            Some(line) => line,
            None => read_line(input)?,
        };
        if line.is_empty() {
            return Ok(items);
        }
        items.push(parse(&line)?);
    }
}

/// What follows `if`.
fn read_keyword_form(input: &mut impl BufRead) -> Result<pb::TxnRequest, Failure> {
    let (compare, _) = read_until(input, &["then"], parse_condition)?;
    let (success, keyword) = read_until(input, &["else", "end"], parse_operation)?;
    let failure = if keyword == "else" {
        read_until(input, &["end"], parse_operation)?.0
    } else {
        Vec::new()
    };
    Ok(pb::TxnRequest {
        compare,
        success,
        failure,
    })
}

/// Lines up to one of the words, and which one it is.
fn read_until<T>(
    input: &mut impl BufRead,
    keywords: &[&'static str],
    parse: impl Fn(&[u8]) -> Result<T, Failure>,
) -> Result<(Vec<T>, &'static str), Failure> {
    let mut items = Vec::new();
    loop {
        let line = read_line(input)?;
        if let Some(keyword) = keywords.iter().find(|keyword| keyword.as_bytes() == line) {
            return Ok((items, keyword));
        }
        if !line.is_empty() {
            items.push(parse(&line)?);
        }
    }
}

/// A line without the blanks around it. As with etcdctl, one without an end counts as none.
fn read_line(input: &mut impl BufRead) -> Result<Vec<u8>, Failure> {
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line)?;
    if line.last() != Some(&b'\n') {
        return Err(Failure::new(Exit::Input, "EOF"));
    }
    Ok(line.trim_ascii().to_vec())
}
