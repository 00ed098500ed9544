/** Quotes the arguments of shell commands that Headrace prints for an operator to copy and paste. */

/**
 * Quotes any text as a single shell word. Single quotes and backslashes are both escaped outside of the quotes, because
 * the fish shell interprets backslashes even inside quotes.
 */
export function shellWord(text: string): string {
  return /^[\w./-][\w@+=:,./-]*$/.test(text) ? text : `'${text.replace(/['\\]/g, "'\\$&'")}'`
}

/**
 * Quotes the last argument of a shell command, and puts `--` before it if it could be mistaken for a flag. For example,
 * the id of a saga may be `--all`.
 */
export function shellOperand(text: string): string {
  return `${text.startsWith('-') ? '-- ' : ''}${shellWord(text)}`
}
