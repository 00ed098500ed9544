/**
 * True for a row of `pg_trigger` that the user has created. It excludes the functions that check foreign and unique keys.
 * `tgisinternal` cannot tell, because before PostgreSQL 15 it is also set for the triggers that a partition inherits.
 */
export const isOwnTrigger = '(tgfoid not between 1644 and 1655 and tgfoid <> 1250)'
