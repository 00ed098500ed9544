/**
 * Reads the list of intentional breaking changes, `<release>/surface/exceptions.txt`. The format is:
 *
 *   # The reason, in one line or more.
 *   flag --tenant of headrace load: is missing
 *   export {planCommit, Plan} of headrace/transaction: is missing
 *   export * of headrace/testing: is missing
 *
 * A reason applies to all exceptions up to the next empty line. Each name in braces is a separate exception. `*`
 * matches any text.
 */

/** Parses the list of allowed breaking changes. Throws if an entry has no reason above it. */
export function exceptionsIn(text: string): string[] {
  return text.split(/\n{2,}/).flatMap((block) => {
    const lines = block.split('\n').filter((line) => line !== '')
    if (lines.length > 0 && !/^# \S/.test(lines[0] as string)) throw new Error(`The exception '${lines[0]}' has no reason above it.`)
    return lines.filter((line) => !line.startsWith('#')).flatMap(expandBraces)
  })
}

function expandBraces(line: string): string[] {
  const [braces, names] = /\{([^{}]+,[^{}]+)\}/.exec(line) ?? []
  return braces === undefined || names === undefined
    ? [line]
    : names.split(/, */).flatMap((name) => expandBraces(line.replace(braces, name)))
}

/**
 * Returns the failures of the compatibility check: breaking changes that no exception allows, and exceptions that match
 * no breaking change.
 */
export function complaints(release: string, breaks: readonly string[], exceptions: readonly string[]): string[] {
  const patterns = exceptions.map((line) => new RegExp(`^${line.replace(/[.+?^${}()|[\]\\]/g, '\\$&').replaceAll('*', '.*')}$`))
  return [
    ...breaks.filter((each) => !patterns.some((pattern) => pattern.test(each))).map((each) => `${release} offered ${each}`),
    ...exceptions
      .filter((_, at) => !breaks.some((each) => patterns[at]?.test(each)))
      .map((line) => `${release} no longer needs the exception ${line}`),
  ]
}
