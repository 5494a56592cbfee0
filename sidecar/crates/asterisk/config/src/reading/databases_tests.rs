//! Tests of the databases that the files name, and of what a standby sees of them.

use super::*;
use crate::overlays::shared_tables;
use crate::overlays::trunks::{RoleFiles, Trunks, split_by_role};

const REALTIME: [(&str, &str); 3] = [
    (
        "extconfig.conf",
        "[settings]\nps_endpoints => odbc,office\nps_aors => odbc,office,aors\nps_contacts => odbc,office\nps_auths => odbc,unused\n\
         ps_registrations => odbc,office\nqueue_log => odbc,records\nvoicemail => curl,https://user:hidden@example.com\n",
    ),
    (
        "sorcery.conf",
        "[res_pjsip]\nendpoint=realtime,ps_endpoints\naor=realtime,ps_aors\ncontact=realtime,ps_contacts\n\
         [res_pjsip_outbound_registration]\nregistration=realtime,ps_registrations\n",
    ),
    (
        "pjsip.conf",
        "[desk]\ntype=aor\nmax_contacts=1\n[trunk]\ntype=aor\ncontact=sip:provider\n",
    ),
];

fn built(list: &[(&str, &str)], trunks: Trunks) -> (Databases, RoleFiles) {
    let files: Files = list
        .iter()
        .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()))
        .collect();
    let mut sources = Sources {
        user_files: files.keys().cloned().collect(),
        files,
        ..Sources::default()
    };
    let folder = Path::new("/run/c/current");
    overlay(&mut sources, folder);
    let mut copies = split_by_role(sources.files, trunks, true).unwrap();
    shared_tables::split(&mut copies, trunks, folder).unwrap();
    (Databases::read(&copies.active, &copies.standby), copies)
}

fn connections(databases: &Databases) -> Vec<(&str, bool)> {
    databases
        .connections
        .iter()
        .map(|it| (&*it.name, it.is_needed))
        .collect()
}

fn tables(files: &Files, family: &str) -> Vec<String> {
    let mappings = RealtimeMappings::read(files).unwrap();
    mappings
        .of(family)
        .iter()
        .map(|line| line.table.clone())
        .collect()
}

#[test]
fn files_without_a_database_stay_as_they_are() {
    let samples = [
        (
            "res_odbc.conf",
            "[asterisk]\nenabled => no\ndsn => asterisk\n",
        ),
        ("func_odbc.conf", "[SQL]\ndsn=asterisk\n"),
        ("extconfig.conf", "[settings]\n"),
    ];
    let (databases, copies) = built(&samples, Trunks::Untouched);
    assert_eq!(databases, Databases::default());
    for (name, text) in samples {
        assert_eq!(
            [&copies.active[name], &copies.standby[name]],
            [text.as_bytes(); 2]
        );
    }
}

#[test]
fn connections_in_use_are_found_and_no_address_is_named() {
    let (databases, copies) = built(&REALTIME, Trunks::ActiveOnly);
    assert_eq!(
        connections(&databases),
        [("odbc office", true), ("odbc records", false)]
    );
    assert_eq!(
        tables(&copies.standby, "pbx-ha-odbc-office"),
        [
            "(select count(*) as n from aors cross join ps_contacts cross join ps_endpoints where 1=0) p"
        ]
    );
    assert!(
        databases
            .tables
            .iter()
            .any(|table| table.name == "voicemail of curl")
    );
}

#[test]
fn standby_qualifies_the_aors_of_astdb_but_not_those_of_a_table() {
    let has = |files: &[_]| built(files, Trunks::ActiveOnly).0.standby_has_stored_aors;
    assert!(has(&[("sorcery.conf", "[res_pjsip]\naor=astdb,aors\n")]));
    assert!(!has(&REALTIME));
}

#[test]
fn records_and_connections_with_a_fallback_are_not_needed() {
    let files = [
        (
            "res_odbc.conf",
            "[a]\ndsn=x\n[b]\ndsn=x\n[c]\ndsn=x\n[d]\ndsn=x\n[idle]\ndsn=x\n",
        ),
        ("cdr_adaptive_odbc.conf", "[first]\nconnection=a\n"),
        ("func_odbc.conf", "[ONE]\ndsn=b,c\n[TWO]\nreadhandle=d\n"),
        ("cdr_pgsql.conf", "[global]\nhostname=db\n"),
    ];
    let (databases, _) = built(&files, Trunks::ActiveOnly);
    let expected = [
        ("odbc a", false),
        ("odbc b", false),
        ("odbc c", false),
        ("odbc d", true),
        ("cdr_pgsql", false),
    ];
    assert_eq!(connections(&databases), expected);
}

#[test]
fn standby_sees_no_table_that_it_would_write_to_or_act_on() {
    let (databases, copies) = built(&REALTIME, Trunks::ActiveOnly);
    for family in ["ps_aors", "ps_contacts", "ps_registrations", "queue_log"] {
        assert_eq!(tables(&copies.standby, family), [""; 0], "{family}");
        assert!(!tables(&copies.active, family).is_empty(), "{family}");
    }
    assert_eq!(tables(&copies.standby, "ps_endpoints"), ["ps_endpoints"]);
    let shared = &databases.shared;
    assert!(shared.has_aors() && shared.has_contacts() && shared.has_registrations());
    assert!(shared.needs_reload_for_phones());
    assert_eq!(
        shared.serving_mappings,
        "ps_aors => odbc,office,aors,1\nps_contacts => odbc,office,ps_contacts,1\nqueue_log => odbc,records,queue_log,1\n"
    );
    let pjsip = Tree::load(&copies.standby, "pjsip.conf", OnUnresolved::Ignore).unwrap();
    assert!(pjsip.section("desk").is_none() && pjsip.section("trunk").is_some());

    let (untouched, copies) = built(&REALTIME, Trunks::Untouched);
    assert!(untouched.shared.has_contacts() && !untouched.shared.has_registrations());
    assert_eq!(
        tables(&copies.standby, "ps_registrations").last().unwrap(),
        "ps_registrations"
    );
}

#[test]
fn only_the_active_includes_the_options_for_reading_the_phones() {
    let own = "[mine]\ntype=global\ntaskprocessor_overload_trigger=pjsip_only\n";
    for (pjsip, trunks, header) in [
        (own, Trunks::ActiveOnly, "[mine](+^type$=^global$)"),
        ("", Trunks::ActiveOnly, "[pbx-ha-global](+^type$=^global$)"),
        ("", Trunks::Untouched, "[pbx-ha-global]\ntype = global"),
    ] {
        let copies = built(&[REALTIME[0], REALTIME[1], ("pjsip.conf", pjsip)], trunks).1;
        let text = |files: &Files| String::from_utf8(files["pjsip.conf"].clone()).unwrap();
        let include = format!("{header}\n#tryinclude \"/run/c/reading-tables.conf\"\n");
        assert!(
            text(&copies.active).ends_with(&include),
            "{}",
            text(&copies.active)
        );
        assert!(!text(&copies.standby).contains("#tryinclude"));
    }
}

#[test]
fn snapshot_of_an_earlier_release_has_no_queries() {
    let files: Files = REALTIME
        .iter()
        .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()))
        .collect();
    // Its standby sees the table of AORs.
    let expected = Databases {
        standby_has_stored_aors: true,
        ..Databases::default()
    };
    assert_eq!(Databases::read(&files, &files), expected);
}

#[test]
fn users_odbc_ini_is_named_before_the_first_class() {
    let files = [
        ("res_odbc.conf", "[office]\ndsn=x\n"),
        ("odbc.ini", "[x]\n"),
    ];
    let tree = Tree::load(
        &built(&files, Trunks::ActiveOnly).1.active,
        RES_ODBC,
        OnUnresolved::Fail,
    )
    .unwrap();
    assert_eq!(
        tree.sections[0].values("ODBCINI").collect::<Vec<_>>(),
        ["/run/c/current/odbc.ini"]
    );
}

#[test]
fn own_endpoint_never_displaces_a_file_of_the_users() {
    let sorcery = "[res_pjsip]\nendpoint=config,pjsip.conf,criteria=type=endpoint\nendpoint=realtime,ps_endpoints\n";
    let mixed = [REALTIME[0], ("sorcery.conf", sorcery), REALTIME[2]];
    for (files, home) in [(REALTIME, SELF_FILE), (mixed, "pjsip.conf")] {
        let files = built(&files, Trunks::ActiveOnly).1.active;
        let stores = Stores::read(&files);
        let in_files = stores
            .of_object("endpoint")
            .filter(|it| it.starts_with("config,"));
        assert_eq!(
            in_files.collect::<Vec<_>>(),
            [format!("config,{home},criteria=type=endpoint")]
        );
        let tree = Tree::load(&files, home, OnUnresolved::Fail).unwrap();
        assert!(tree.section("pbx-ha-self@pbx-ha.invalid").is_some());
    }
}
