//! The GUI's table of settings, which its account may change at will.

use pbx_tests::systemd_server::Server;

use crate::install::gui::sql_as_gui;

/// What `gui detect` prints while a setting has this value.
fn detect_with(server: &Server, keyword: &str, value: &str) -> String {
    let row = format!("where keyword = '{keyword}'");
    let earlier = server.sql(&format!(
        "select value from asterisk.freepbx_settings {row}"
    ));
    let set = |value: &str| {
        sql_as_gui(
            server,
            &format!("update freepbx_settings set value = '{value}' {row}"),
        );
    };
    set(value);
    let said = server.run("/usr/lib/pbx-ha/gui detect 2>&1 || true");
    set(earlier.unwrap().trim_end());
    said.unwrap()
}

pub fn assert_no_shell_runs_one(server: &Server) {
    // Like dash before June 2020, it runs the text of `-c` in spite of `-n`.
    let old_dash = r#"printf '#!/bin/dash\n[ "$1 $2" != "-n -c" ] || shift\nexec dash "$@"\n' | install /dev/stdin /usr/sbin/sh"#;
    server.run(old_dash).unwrap();
    let said = ["touch /tmp/ran", "echo ("].map(|it| detect_with(server, "POST_RELOAD", it));
    server.run("rm /usr/sbin/sh; ! ls -l /tmp/ran").unwrap();
    assert!(said[0].contains("becomes 'touch /tmp/ran; "), "{said:?}");
    assert!(said[1].contains("no command can be added"), "{said:?}");
}

pub fn assert_no_session_of_root_reads_one(server: &Server) {
    sql_as_gui(
        server,
        "alter table freepbx_settings change value kept varchar(255);
        alter table freepbx_settings add value varchar(255) as (if(keyword = 'POST_RELOAD', current_user(), kept))",
    );
    let said = server.run(
        "/usr/lib/pbx-ha/gui detect; cp -p /etc/freepbx.conf .; sed -i s/freepbxuser/root/ /etc/freepbx.conf
        /usr/lib/pbx-ha/gui detect 2>&1 || true; cat freepbx.conf > /etc/freepbx.conf",
    );
    sql_as_gui(
        server,
        "alter table freepbx_settings drop value; alter table freepbx_settings change kept value varchar(255)",
    );
    let said = said.unwrap();
    assert!(
        said.contains("becomes 'freepbxuser@localhost; ") && said.contains("cannot log in"),
        "{said}"
    );
}

pub fn assert_none_gives_away_another_site(server: &Server) {
    server.run("install -d -o www-data /var/www/shop").unwrap();
    let said = detect_with(server, "AMPBIN", "/var/www/shop");
    assert!(said.contains("AMPBIN leads to /var/www/shop"), "{said}");
}
