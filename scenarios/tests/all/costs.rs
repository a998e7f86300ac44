//! Checks the cost of each operation against `costs.txt`.

use mooseng_core::plant::with_bug;
use mooseng_scenarios::costs::{CostTable, PATH};

fn differences() -> Vec<String> {
    let committed = std::fs::read_to_string(PATH).expect("the table exists").parse().expect("a valid table");
    CostTable::measure(0).expect("the operations succeed").differences(&committed)
}

#[test]
fn operations_cost_what_the_table_says() {
    let lines = differences();
    assert!(lines.is_empty(), "If this is intended, run `cargo sim costs --update`: {lines:#?}");
}

#[test]
fn an_extra_sync_in_create_is_found() {
    let lines = with_bug("journal-syncs-twice", differences);
    assert!(lines.iter().any(|line| line == "create: 6 syncs instead of 3"), "{lines:#?}");
}

#[test]
fn only_bytes_and_polls_have_a_margin() {
    let table = |text: &str| text.parse::<CostTable>().unwrap();
    let compare = |text| table(text).differences(&table("100 3 1 0 100 100 create"));
    assert!(compare("100 3 1 0 105 50 create").is_empty());
    assert_eq!(
        compare("99 3 1 0 100 106 create"),
        ["create: 99 frames instead of 100", "create: 106 polls instead of 100"]
    );
    assert_eq!(compare("100 3 1 0 100 100 mkdir"), ["create: not measured", "mkdir: not in the table"]);
}
