/** Validates inputs and callers against the schemas of a command or a query, with a timeout. */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { HeadraceError } from '../std/errors/errors.ts'
import { isThenable } from '../std/async/thenable.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { runSchema } from './schema-validation.ts'
import type { AnyCommand } from './command.ts'
import { withUserCodeTimeout } from './user-code-timeout.ts'

/** A malicious input could produce thousands of issues. */
const issuesMax = 20

/**
 * With these codes an owner reports its own state, and nodes react to them. A schema that throws such an error got it
 * from another app, so the code must not be passed on.
 */
const ownerErrorCodes: ReadonlySet<string> = new Set(['owner-changed', 'stopping', 'fenced', 'storage-failed', 'command-unknown'])

/**
 * Validates `input` and returns the schema's output. Returns a promise only if the schema has asynchronous checks.
 *
 * Throws, or rejects with:
 * - 'input-invalid' if the input does not match. The error lists the issues, each with a path and a message.
 * - 'handler-failed' if the schema itself throws.
 * - 'handler-timeout' if the schema does not finish within `ms` milliseconds.
 */
export function validateInput<Output>(
  owner: string,
  schema: StandardSchemaV1<unknown, Output>,
  input: unknown,
  ms: number,
): Output | Promise<Output> {
  return runSchemaWithTimeout(`schema of ${owner}`, schema, input, ms, (result) => outputOf(owner, result))
}

/** An exception from one of the app's checks is not the caller's fault, so it is not reported as an invalid input. */
function runSchemaWithTimeout<Output>(
  what: string,
  schema: StandardSchemaV1<unknown, Output>,
  value: unknown,
  ms: number,
  read: (result: StandardSchemaV1.Result<Output>) => Output,
): Output | Promise<Output> {
  const rethrow = (error: unknown): never => {
    // The rejection of a query that the schema has called may be private.
    throw HeadraceError.is(error) && !ownerErrorCodes.has(error.code) && error.code !== 'query-rejected'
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

/** `timeoutMs` applies only if the command does not set its own timeout. */
export function validateCommandInput({ name, options }: AnyCommand, input: unknown, timeoutMs: number): unknown {
  return validateInput(`command '${name}'`, options.input, input, options.timeoutMs ?? timeoutMs)
}

/**
 * Parses and validates the JSON of the caller data. Returns a promise only if the schema has asynchronous checks. Fails
 * with 'caller-unknown' if required data is missing, and with 'caller-refused' if the data does not match.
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
