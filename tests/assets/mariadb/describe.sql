-- Prints all that objects.sql has made. It opens no view, which would call its functions as root.
set names utf8mb4;
select schema_name, default_collation_name, schema_comment from information_schema.schemata where schema_name = 'other_db';
select db, name, type, definer, security_type, sql_mode, comment, character_set_client, collation_connection, db_collation, hex(trim(trailing '\n' from trim(body)))
    from mysql.proc where db <> 'sys' and db <> 'mysql' order by 1, 2, 3;
select db, name, definer, starts, sql_mode, time_zone, character_set_client, db_collation, hex(trim(body)) from mysql.event order by 1, 2;
select trigger_name, action_order, definer, sql_mode, character_set_client, database_collation, trim(trailing '\n' from trim(trim(trailing '\n' from trim(action_statement))))
    from information_schema.triggers where trigger_schema <> 'sys' order by 1;
select table_name, definer, security_type, character_set_client, view_definition
    from information_schema.views where table_schema <> 'sys' and table_schema <> 'mysql' order by 1;
show create table asterisk.kinds;
show create table asterisk.parts;
show create table asterisk.history;
show create table other_db.children;
select id, `größe \`, old, hex(bytes), bits + 0, choice, astext(place), at, fraction, hidden, twice from asterisk.kinds;
select * from asterisk.parts, asterisk.history, asterisk.log, other_db.children;
select next_not_cached_value from other_db.numbers;
