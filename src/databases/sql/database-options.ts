/** Validates the arguments that `sqlite(name, …)`, `postgres(name, …)` and `mysql(name, …)` have in common. */
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/** A database name becomes part of identifiers on the servers, and must fit into the columns that store it. */
const namePattern = /^[a-z][a-z0-9_-]{0,31}$/

interface HandleOptions {
  readonly schema?: string | readonly string[] | undefined
}

/** With `allowsSteps`, the `schema` option may be a list of migration steps. Throws 'option-invalid' or 'option-unknown'. */
export function checkHandleOptions(
  engine: string,
  name: string,
  options: HandleOptions,
  optionNames: readonly string[],
  allowsSteps = false,
): void {
  if (typeof name !== 'string' || !namePattern.test(name))
    throw new HeadraceError(
      'option-invalid',
      `The database name ${JSON.stringify(name)} is not valid: use 1 to 32 lower-case letters, digits, dashes or underscores.`,
    )
  if (typeof options !== 'object' || options === null)
    throw new HeadraceError('option-invalid', `The options of ${engine} '${name}' must be an object.`)
  checkNames(`${engine} '${name}'`, options, optionNames)
  const { schema } = options
  const texts: readonly unknown[] = allowsSteps && Array.isArray(schema) ? schema : [schema]
  if (schema !== undefined && !texts.every((text) => typeof text === 'string' && text.trim() !== ''))
    throw new HeadraceError(
      'option-invalid',
      `The option 'schema' of ${engine} '${name}' must be a string${allowsSteps ? ', or a list of strings' : ''}.`,
    )
}

/** A database without a URL or a pool can be declared, because a test app or `--url` may supply the URL, but not opened. */
export function missingUrlError(engine: string, name: string): HeadraceError {
  return new HeadraceError(
    'option-invalid',
    `${engine} '${name}' needs either a url or a pool of your own. If the url comes from an environment variable, set that variable.`,
    { details: { database: name, option: 'url' } },
  )
}
