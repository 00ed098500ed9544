/**
 * The breaks that were made on purpose: `<release>/surface/exceptions.txt`.
 *
 *   # The reason, in one line or more.
 *   flag --tenant of headrace load: is missing
 *   export {planCommit, Plan} of headrace/transaction: is missing
 *   export * of headrace/testing: is missing
 *
 * An empty line ends what a reason covers. Each name in braces is an exception of its own; `*` is any text.
 */

/** Throws for an exception without a reason. */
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

/** What fails the check: breaks that are not excused, and exceptions that excuse nothing. */
export function complaints(release: string, breaks: readonly string[], exceptions: readonly string[]): string[] {
  const patterns = exceptions.map((line) => new RegExp(`^${line.replace(/[.+?^${}()|[\]\\]/g, '\\$&').replaceAll('*', '.*')}$`))
  return [
    ...breaks.filter((each) => !patterns.some((pattern) => pattern.test(each))).map((each) => `${release} offered ${each}`),
    ...exceptions
      .filter((_, at) => !breaks.some((each) => patterns[at]?.test(each)))
      .map((line) => `${release} no longer needs the exception ${line}`),
  ]
}
