/** Checks an input against the schema of a command or a query, within a bound on time. */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { HeadraceError } from '../std/errors/errors.ts'
import { isThenable } from '../std/async/thenable.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { runSchema } from './run-schema.ts'
import type { AnyCommand } from './command.ts'
import { withUserCodeTimeout } from './user-code-timeout.ts'

/** Issues told to the caller; a hostile input could make thousands. */
const issuesMax = 20

/** What an owner says of itself, and nodes act on. From a schema it is about another app. */
const ownerErrorCodes: ReadonlySet<string> = new Set(['owner-changed', 'stopping', 'fenced', 'storage-failed', 'command-unknown'])

/**
 * The value that the schema makes of `input`; a promise only when the schema has
 * checks that take time. Throws, or rejects with, 'input-invalid' with the
 * issues, each with a path and a message, 'handler-failed' when the schema
 * itself throws, and 'handler-timeout' when it does not answer within `ms`.
 */
export function validateInput<Output>(
  owner: string,
  schema: StandardSchemaV1<unknown, Output>,
  input: unknown,
  ms: number,
): Output | Promise<Output> {
  return runSchemaWithTimeout(`schema of ${owner}`, schema, input, ms, (result) => outputOf(owner, result))
}

/** What `read` makes of the answer of a schema. What a check of the app throws is no fault of the caller. */
function runSchemaWithTimeout<Output>(
  what: string,
  schema: StandardSchemaV1<unknown, Output>,
  value: unknown,
  ms: number,
  read: (result: StandardSchemaV1.Result<Output>) => Output,
): Output | Promise<Output> {
  const rethrow = (error: unknown): never => {
    throw HeadraceError.is(error) && !ownerErrorCodes.has(error.code)
      ? error
      : new HeadraceError('handler-failed', `The ${what} failed: ${errorMessage(error)}`, { cause: error })
  }
  let validation: ReturnType<(typeof schema)['~standard']['validate']>
  try {
    validation = runSchema(schema, value)
  } catch (error) {
    return rethrow(error)
  }
  return isThenable(validation) ? withUserCodeTimeout(what, ms, () => validation).then(read, rethrow) : read(validation)
}

function outputOf<Output>(owner: string, result: StandardSchemaV1.Result<Output>): Output {
  if (result.issues === undefined) return result.value
  const issues = result.issues
    .slice(0, issuesMax)
    .map(({ message, path = [] }) => ({ path: path.map((part) => (typeof part === 'object' ? part.key : part)).join('.'), message }))
  const [first] = issues
  const where = first === undefined || first.path === '' ? '' : ` at ${first.path}`
  throw new HeadraceError('input-invalid', `The input of ${owner} is not valid${where}: ${first?.message ?? 'no reason given'}`, {
    details: { issues },
  })
}

/** The input of a command, checked; `timeoutMs` where the command sets none of its own. */
export function validateCommandInput({ name, options }: AnyCommand, input: unknown, timeoutMs: number): unknown {
  return validateInput(`command '${name}'`, options.input, input, options.timeoutMs ?? timeoutMs)
}

/**
 * Who sent a command or asks a query, as its `caller` schema makes it of the JSON
 * text; a promise only when the schema has checks that take time. Throws, or
 * rejects with, 'caller-unknown' when nobody told and the schema wants somebody,
 * and 'caller-refused' for a caller who does not fit.
 */
export function validateCaller(owner: string, schema: StandardSchemaV1 | undefined, text: string, ms: number): unknown {
  const caller: unknown = text === '' ? null : JSON.parse(text)
  if (schema === undefined) return caller
  return runSchemaWithTimeout(`caller schema of ${owner}`, schema, caller, ms, (result) => {
    if (result.issues === undefined) return result.value
    throw text === ''
      ? new HeadraceError('caller-unknown', `The ${owner} requires an authenticated caller.`)
      : new HeadraceError('caller-refused', `This caller is not allowed to use the ${owner}.`)
  })
}
