-- The GUI's account runs it. With more rights than that account has, these objects make the database `marker` or set max_connections to 77.
set names utf8mb4 collate utf8mb4_general_ci;

-- The program mariadb knows no names in brackets, so it takes the comment for statements.
set sql_mode = 'MSSQL';
execute immediate 'create procedure split() select 1 as [a''b] # '';; create database marker;; select 1\n, 2';
set sql_mode = default;

-- MariaDB calls the function whenever the view is opened. A replica does so when it makes the view, so the function changes afterwards.
create function width() returns int deterministic sql security invoker return 1;
create sql security invoker view opened as select round(1.5, width()) as a;
delimiter //
create or replace function width() returns int deterministic sql security invoker
begin
    declare continue handler for sqlexception begin end;
    set global max_connections = 77;
    return 1;
end//
