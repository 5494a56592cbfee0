# shellcheck shell=bash
# What the stand-in's programs share.
set -euo pipefail
shopt -s inherit_errexit
PATH=/usr/sbin:/usr/bin:/sbin:/bin
cd /

fail() { echo "$*" >&2; exit 1; }
conf() { sed -n "s/.*\['$1'\] = '\(.*\)';/\1/p" /etc/freepbx.conf; }
sql() { MYSQL_PWD=$(conf AMPDBPASS) mariadb --user="$(conf AMPDBUSER)" --batch --raw --skip-column-names --execute="$1" asterisk; }
setting() { sql "select value from freepbx_settings where keyword = '$1'"; }

# Writes standard input over a file, in place, and takes its time.
write() { cat > "/etc/asterisk/$1"; sleep 0.015; }

# The 50 files of an Apply. Each of the 45 parts sets a global, PART_1 to PART_45, to the number of users: so half an Apply can be seen.
write_files() {
    local users user part count batch size time server=
    users=$(sql 'select extension from users order by extension')
    count=$(wc -w <<< "$users")
    batch=$(setting CDR_BATCH) size=$(setting CDR_BATCH_SIZE) time=$(setting CDR_BATCH_TIME)
    [ "$batch" = 1 ] && batch=yes || batch=no
    # libraries/extensions.class.php, `ext_agi`.
    [ "$(setting LAUNCH_AGI_AS_FASTAGI)" != 1 ] || server=agi://127.0.0.1/

    printf '[transport-udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5060\n' | write pjsip.transports.conf
    for user in anonymous $users; do
        printf '[%s]\ntype=endpoint\ncontext=from-internal\ndisallow=all\nallow=ulaw\n' "$user"
        [ "$user" = anonymous ] || printf 'aors=%s\n[%s]\ntype=aor\nmax_contacts=1\nremove_existing=yes\n' "$user" "$user"
    done | write pjsip.endpoint.conf
    printf 'enable=yes\nbatch=%s\nsize=%s\ntime=%s\n' "$batch" "$size" "$time" | write cdr_general_additional.conf
    # shellcheck disable=SC2016  # crypt's dollars
    printf '[freepbxuser]\ntype=user\npassword_format=crypt\npassword=$6$%s$none\n' "$SRANDOM" | write ari_additional.conf
    for part in {1..45}; do
        printf '[globals](+)\nPART_%s=%s\n' "$part" "$count" | write "extensions_part_$part.conf"
    done
    {
        printf '[globals]\n[from-internal]\n'
        for user in $users; do printf 'exten => %s,1,Answer()\n same => n,Echo()\n' "$user"; done
        # A ring group is declined unless the script names a member (module core, `macro-dial`).
        # shellcheck disable=SC2016  # Asterisk's variables
        printf 'exten => 600,1,AGI(%sdialparties.agi)\n same => n,GotoIf($["${ds}" != ""]?${ds},1)\n same => n,Hangup(21)\n' "$server"
        # Prompts of all languages are named, whichever are installed (module core, `app-pickup` and others with a branch for `ja`).
        printf 'exten => ja,1,Playback(jp-no)\n'
    } | write extensions_additional.conf
}

# Apply Config. FreePBX reports success whatever POST_RELOAD returns, and puts its failure on the dashboard (libraries/Console/Reload.class.php,
# `runPostReloadScript`). Here the exit code stands for that notice.
apply_config() {
    local post_reload
    write_files
    asterisk -rx 'core reload'
    post_reload=$(setting POST_RELOAD)
    sh -c "$post_reload"
}

# Like FreePBX's PHP, every start writes to the database, and ends if that is read-only.
sql "replace into admin values ('last_start', now(6))"
