-- The version of all this, which rises with each change of this file. It is the last one to be made.
CREATE OR REPLACE FUNCTION {schema}.version() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 4';
