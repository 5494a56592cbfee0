//! The programs that root starts as Asterisk's user.

use pbx_tests::systemd_server::Server;

/// Each of these programs first notes what it has of root's, if it runs as another user. fwconsole does so in a file that no restore puts back.
const WATCH: &str = r#"cat > /usr/local/bin/note << 'END'
[ $EUID = 0 ] || echo ${0##*/} $(ps -o tty= -p $$) $(readlink /proc/$$/cwd /proc/$$/fd/* | grep -e ^/dev/pts -e ^/root) ${OF_ROOT-} >> /tmp/notes
END
for name in tar tee; do
    printf '#!/bin/bash\n. /usr/local/bin/note\nexec /usr/bin/%s "$@"\n' $name | install /dev/stdin /usr/local/bin/$name
done
sed -i '1a . /usr/local/bin/note' /var/www/html/admin/bootstrap.sh
install -m 666 /dev/null /tmp/notes"#;
const END: &str = r"sed -i '\,bin/note$,d' /var/www/html/admin/bootstrap.sh; rm /usr/local/bin/{tar,tee}; sort -u /tmp/notes";

/// Runs `line` at a new pseudo-terminal, which root's shell also has open as descriptor 12. It must start `programs` as Asterisk's user.
pub fn assert_kept_from(server: &Server, line: &str, programs: &[&str]) {
    let at_terminal = format!(
        "OF_ROOT=secret SHELL=/bin/bash PATH=/usr/local/bin:$PATH script -qec 'exec 12<&0; {line}' /dev/null < /dev/null >&2"
    );
    let notes = server.run(&[WATCH, &at_terminal, END].join("\n")).unwrap();
    // The GUI's job may run meanwhile, from cron.
    let mut notes: Vec<_> = notes.lines().collect();
    notes.retain(|it| programs.contains(&"fwconsole") || *it != "fwconsole ?");
    let expected: Vec<_> = programs.iter().map(|it| format!("{it} ?")).collect();
    assert_eq!(notes, expected);
}
