/** The rules for the names of schemas, tables and columns that hold on every SQL engine. */
import { isStorable } from './storable-text.ts'

/** Control characters are refused, because catalogs print one definition per line. */
export const isQuotableName = (name: unknown): name is string =>
  typeof name === 'string' && name !== '' && isStorable(name) && !/\p{Cc}/u.test(name)

/**
 * The name of Headrace's own schema also appears in string literals and function bodies, so it may contain no quotes,
 * `\` or `$`.
 */
export const isOwnSchemaName = (name: unknown): name is string =>
  typeof name === 'string' && /^[\p{L}\p{M}\p{N}_-]+(?: [\p{L}\p{M}\p{N}_-]+)*$/u.test(name)

/** Quotes an identifier as standard SQL does. */
export const quoteIdentifier = (name: string): string => `"${name.replaceAll('"', '""')}"`

/** Quotes a table name that may start with a schema and a dot. */
export const quoteTableName = (name: string): string => quoteIdentifier(name).replace('.', '"."')

/** Converts a name to lower case as SQLite and PostgreSQL do, which change only ASCII letters. */
export const asciiLowerCase = (name: string): string =>
  /[^ -~]/.test(name) ? name.replace(/[A-Z]/g, (letter) => letter.toLowerCase()) : name.toLowerCase()
