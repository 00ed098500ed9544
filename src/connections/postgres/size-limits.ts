/**
 * The size limits of PostgreSQL's protocol and of the `pg` client. Neither reports them usefully: `pg` truncates the
 * number of parameters to 16 bits, and the server closes the connection when it receives too large a message. Both look
 * like an outage, so the statement would be retried. A statement is therefore checked before it is sent.
 */
import { constants } from 'node:buffer'
import type { EventEmitter } from 'node:events'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, textFieldOf } from '../../std/errors/thrown-values.ts'

const parametersMax = 65_535
/**
 * The maximum number of parameters of a statement whose parameter types may be requested from the server. `pg` reads
 * their number as a signed 16-bit integer, and throws an uncaught exception if it is negative.
 */
export const describedParametersMax = 32_767
/** The server accepts messages of up to 1 GiB, which includes six bytes per parameter. */
const valueBytesMax = 2 ** 30 - 2 ** 20

type Values = readonly (string | Buffer | null)[]

const tooLargeError = (database: string, message: string, cause?: unknown): HeadraceError =>
  new HeadraceError('sql-failed', `A statement for PostgreSQL '${database}' ${message}`, {
    details: { database, exceedsLimit: true },
    cause,
  })

const isStringTooLong = (error: unknown): boolean =>
  textFieldOf(error, 'code') === 'ERR_STRING_TOO_LONG' || errorMessage(error) === 'Invalid string length'

/** Returns the statement that `build` creates. Throws 'sql-failed' if the statement is too large to be sent. */
export function withinSizeLimits<Statement extends { readonly values: Values }>(database: string, build: () => Statement): Statement {
  let statement: Statement
  try {
    statement = build()
  } catch (error) {
    if (!isStringTooLong(error)) throw error
    throw tooLargeError(
      database,
      `has a column or a list whose values exceed ${constants.MAX_STRING_LENGTH} characters in total, the limit of Node.js. Split the rows into several calls.`,
      error,
    )
  }
  const { values } = statement
  if (values.length > parametersMax)
    throw tooLargeError(
      database,
      `has ${values.length} parameters, but the maximum is ${parametersMax}. Split the statement, or use a method such as insertMany, which accepts any number of rows.`,
    )
  if (exceedsBytesMax(values))
    throw tooLargeError(database, `has values of more than ${valueBytesMax} bytes in total, the maximum. Split the statement.`)
  return statement
}

function exceedsBytesMax(values: Values): boolean {
  let length = 0
  for (const value of values) length += value?.length ?? 0
  // Counting bytes reads every string. That is rarely needed, because a UTF-16 code unit takes at most three bytes.
  return 3 * length > valueBytesMax && values.reduce((bytes, value) => bytes + Buffer.byteLength(value ?? ''), 0) > valueBytesMax
}

/**
 * Closes the connection if a result has a value that is too long for a string. `pg` would otherwise throw in the
 * socket's listener, which ends the process.
 */
export function guardResultSize(database: string, client: object): void {
  const { connection } = client as { readonly connection?: { readonly stream?: EventEmitter & { destroy(error: Error): void } } }
  const socket = connection?.stream
  const [parse] = (socket?.listeners?.('data') ?? []) as ((chunk: Buffer) => void)[]
  if (socket === undefined || parse === undefined) return
  socket.prependListener('data', (chunk: Buffer) => {
    try {
      parse(chunk)
    } catch (error) {
      if (!isStringTooLong(error)) throw error
      const message = `returned a value of more than ${constants.MAX_STRING_LENGTH} bytes as text, the limit of Node.js. Read the value in parts.`
      socket.destroy(tooLargeError(database, message, error))
    }
  })
  socket.off('data', parse)
}
