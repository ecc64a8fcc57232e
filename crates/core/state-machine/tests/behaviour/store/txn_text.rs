//! Transactions in text, for the scripts.
//!
//! Compares, separated by `;`: `TARGET(KEY[,END]) OP OPERAND` with etcdctl's targets `ver create mod val lease` and
//! the operators `= ! > <`. Operations, separated by `;`: `put KEY VALUE [lease=N] [prev] [ignore_value]
//! [ignore_lease]`, `get KEY [END] [rev=N]`, `del KEY [END] [prev]`, `txn {COMPARES} {OPS} {OPS}`, `none` for an
//! operation that is not set.

use std::error::Error;

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use retcd_api::etcdserverpb::request_op::Request;

use super::scripts::{delete_request, range_end, range_request};

pub(crate) fn parse(
    compares: &str,
    success: &str,
    failure: &str,
) -> Result<pb::TxnRequest, Box<dyn Error>> {
    Ok(pb::TxnRequest {
        compare: pieces(compares, ';').into_iter().map(compare).collect::<Result<_, _>>()?,
        success: pieces(success, ';').into_iter().map(op).collect::<Result<_, _>>()?,
        failure: pieces(failure, ';').into_iter().map(op).collect::<Result<_, _>>()?,
    })
}

/// Splits at a separator that is not inside braces.
fn pieces(text: &str, separator: char) -> Vec<&str> {
    let (mut pieces, mut depth, mut start) = (Vec::new(), 0, 0);
    for (position, found) in text.char_indices() {
        match found {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ if found == separator && depth == 0 => {
                pieces.push(&text[start..position]);
                start = position + 1;
            }
            _ => {}
        }
    }
    pieces.push(&text[start..]);
    pieces.into_iter().map(str::trim).filter(|piece| !piece.is_empty()).collect()
}

fn compare(text: &str) -> Result<pb::Compare, Box<dyn Error>> {
    let (target, rest) = text.split_once('(').ok_or("a compare is TARGET(KEY) OP OPERAND")?;
    let (range, rest) = rest.split_once(')').ok_or("a compare is TARGET(KEY) OP OPERAND")?;
    let (key, end) = range.split_once(',').map_or((range, None), |(key, end)| (key, Some(end)));
    let (operator, operand) = rest.trim().split_once(' ').unwrap_or_else(|| (rest.trim(), ""));
    let number = || operand.parse::<i64>();
    let (target, union) = match target {
        "ver" => (CompareTarget::Version as i32, TargetUnion::Version(number()?)),
        "create" => (CompareTarget::Create as i32, TargetUnion::CreateRevision(number()?)),
        "mod" => (CompareTarget::Mod as i32, TargetUnion::ModRevision(number()?)),
        "val" => (CompareTarget::Value as i32, TargetUnion::Value(operand.to_owned().into())),
        "lease" => (CompareTarget::Lease as i32, TargetUnion::Lease(number()?)),
        // The number of the target, with a modification revision whatever it is.
        other => (other.parse()?, TargetUnion::ModRevision(number()?)),
    };
    let result = match operator {
        "=" => CompareResult::Equal as i32,
        "!" => CompareResult::NotEqual as i32,
        ">" => CompareResult::Greater as i32,
        "<" => CompareResult::Less as i32,
        other => other.parse()?,
    };
    Ok(pb::Compare {
        result,
        target,
        key: key.to_owned().into(),
        range_end: range_end(end),
        target_union: Some(union),
    })
}

fn op(text: &str) -> Result<pb::RequestOp, Box<dyn Error>> {
    let words = pieces(text, ' ');
    let option = |name: &str| {
        words
            .iter()
            .find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
            .map(str::parse::<i64>)
            .transpose()
    };
    let has = |flag: &str| words.contains(&flag);
    let word = |position: usize| {
        let word = words.get(position).copied();
        word.filter(|word| {
            !word.contains('=') && !["prev", "ignore_value", "ignore_lease"].contains(word)
        })
    };
    let key = word(1).unwrap_or_default();
    let request = match words[0] {
        "none" => None,
        "put" => Some(Request::RequestPut(pb::PutRequest {
            key: key.to_owned().into(),
            value: word(2).unwrap_or_default().to_owned().into(),
            lease: option("lease")?.unwrap_or(0),
            prev_kv: has("prev"),
            ignore_value: has("ignore_value"),
            ignore_lease: has("ignore_lease"),
        })),
        "get" => Some(Request::RequestRange(range_request(
            key,
            word(2),
            option("rev")?.unwrap_or(0),
            "",
        ))),
        "del" => Some(Request::RequestDeleteRange(pb::DeleteRangeRequest {
            prev_kv: has("prev"),
            ..delete_request(key, word(2))
        })),
        "txn" => {
            let part = |position: usize| {
                words
                    .get(position)
                    .and_then(|part| part.strip_prefix('{')?.strip_suffix('}'))
                    .unwrap_or("")
            };
            Some(Request::RequestTxn(parse(part(1), part(2), part(3))?))
        }
        other => return Err(format!("unknown operation {other}").into()),
    };
    Ok(pb::RequestOp { request })
}
