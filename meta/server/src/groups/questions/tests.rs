//! Tests the encoding of answers.

use super::*;

#[derive(PartialEq, Debug)]
struct Grown {
    count: u64,
    skipped: u64,
}

mooseng_core::fields!(struct Grown { count } later { 1 => skipped since 200 });

#[test]
fn a_plain_answer_can_gain_a_field() {
    assert_eq!(read_answer(&put_answer(&Grown { count: 7, skipped: 1 })), Ok(7_u64));
    assert_eq!(read_answer(&put_answer(&7_u64)), Ok(Grown { count: 7, skipped: 0 }));
}
