-- Each kind of object that a copy or a backup must keep, beside the databases of ../gui/databases.sql. Root runs it.
-- backup-by-0.4.0.sql is what that release has saved of it and of marks.sql, with MariaDB 10.11, whose collations these are.
set names utf8mb4 collate utf8mb4_general_ci;
alter database asterisk collate utf8mb4_general_ci;
alter database asteriskcdrdb collate utf8mb4_general_ci;
create database other_db character set latin1 comment 'it''s; here';
create user clerk@localhost;
grant all on other_db.* to clerk@localhost;

use asterisk;
create sequence other_db.numbers start with 7 nocache;
create table kinds (
    id int auto_increment primary key,
    `größe \` varchar(20) default 'a\'\n;' comment '/* '' */',
    old varchar(20) character set latin1,
    bytes blob default x'ff275c0a00',
    bits bit(9),
    choice enum('a''b', 'c\\'),
    place point,
    at timestamp null,
    fraction double,
    hidden int invisible default 3,
    twice int as (fraction * 2) virtual,
    constraint `it's` check (old <> ';\n'));
set sql_mode = 'NO_AUTO_VALUE_ON_ZERO';
insert into kinds (id, `größe \`, old, bytes, bits, choice, place, at, fraction, hidden)
    values (0, '📞 \\\'";\n-- x', 'Müller', x'00ff0d0a27', 257, 'c\\', point(1, 2), '2020-06-01 12:00', 0.1, 4);
set sql_mode = default;
create table parts (a int) engine = Aria partition by list (a) (partition `p'` values in (1) comment 'a;\n');
create table history (a int) page_compressed = 1 with system versioning;
create table log (entry varchar(20));
insert into parts values (1);
insert into history values (1);
create table other_db.children (kind int, foreign key (kind) references asterisk.kinds (id));
insert into other_db.children values (0);
do next value for other_db.numbers;

delimiter //
create definer = freepbxuser@localhost trigger z_first before insert on log for each row set new.entry = concat(new.entry, ';')//
create definer = freepbxuser@localhost trigger a_second before insert on log for each row
begin
    /* it's */ set new.entry = concat(new.entry, '2'); # it's
end//
insert into log values ('once')//
create definer = freepbxuser@localhost trigger asteriskcdrdb.copied after insert on asteriskcdrdb.cdr for each row set @dst = new.dst//
create definer = freepbxuser@localhost function doubled(a int) returns int deterministic sql security invoker return a * 2//
create procedure of_root() comment 'it''s' begin select ';;'; select "a"; end//
create definer = freepbxuser@localhost procedure with_apostrophes()
begin
    -- it's
    select 'it\'s', '$[0]';
end//
set time_zone = '+02:00'//
create definer = clerk@localhost event other_db.nightly on schedule every 1 day starts '2030-01-01 03:00' disable
    do begin delete from children; do 'ä'; end//
set time_zone = default, sql_mode = 'ORACLE'//
create package other_db.counting as function one return int; end//
create package body other_db.counting as function one return int as begin return 1; end; end//
set sql_mode = 'NO_BACKSLASH_ESCAPES', names latin1//
execute immediate concat('create definer = clerk@localhost function other_db.in_latin1() returns text return ''', x'fc5c', '''')//
set sql_mode = default//
execute immediate concat('create view other_db.umlaut as select ''', x'fc', ''' as a')//
set names utf8mb4 collate utf8mb4_general_ci//
delimiter ;
alter database other_db collate latin1_german1_ci;

create definer = freepbxuser@localhost view inner_view as select id, doubled(id) as twice from kinds;
create definer = freepbxuser@localhost view a_outer_view as select * from inner_view;
create definer = freepbxuser@localhost view z_outer_view as select * from inner_view;
create definer = freepbxuser@localhost view asteriskcdrdb.across as select asterisk.doubled(duration) as a from asteriskcdrdb.cdr;
create view other_db.accounts as select user from mysql.global_priv;
