//! The `txn` command, which reads a transaction from stdin. A transaction has three blocks: the
//! comparisons, the requests to run if they all succeed, and the requests to run otherwise.
//!
//! In etcdctl's form (left), an empty line ends each block. In the keyword form (right), keywords
//! delimit the blocks, empty lines are ignored, and the `else` block is optional.
//!
//! ```text
//!   val("foo") = "bar"   |   if
//!                        |   key "foo" = "bar"
//!   put status updated   |   then
//!                        |   put status updated
//!   put status failed    |   else
//!                        |   put status failed
//!                        |   end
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

/// The description of the input syntax that `--help` prints after the flags.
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
    /// Reads a transaction from stdin, executes it and prints the response.
    pub(in crate::commands) async fn run(self, context: &Context) -> Result<(), Failure> {
        if !self.args.is_empty() {
            return Err(Failure::arguments("txn command does not accept argument"));
        }
        let session = context.open(CallTimeout::Unlimited).await?;
        let request = read_txn(&mut std::io::stdin().lock(), self.interactive)?;
        let response = session.client.txn(request).await?;
        session.printer.print(Output::Txn(&response))
    }
}

/// Reads a transaction. If the first line is `if`, its blocks are delimited by `then`, `else` and
/// `end`. Otherwise each block ends with an empty line, as in etcdctl.
fn read_txn(input: &mut impl BufRead, is_interactive: bool) -> Result<pb::TxnRequest, Failure> {
    let prompt = |text: &str| {
        if is_interactive {
            crate::output::write(text)?;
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

/// Parses lines up to the next empty line. `first` is the block's first line if the caller has
/// already read it.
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

/// Reads the rest of an `if`/`then`/`else`/`end` transaction, after its `if` line.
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

/// Parses non-empty lines until a line equals one of `keywords`. Returns the items and that
/// keyword.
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

/// Reads a line and trims its whitespace. As in etcdctl, a line without a trailing newline is an
/// EOF error.
fn read_line(input: &mut impl BufRead) -> Result<Vec<u8>, Failure> {
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line)?;
    if line.last() != Some(&b'\n') {
        return Err(Failure::new(Exit::Input, "EOF"));
    }
    Ok(line.trim_ascii().to_vec())
}
