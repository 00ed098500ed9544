/** Quotes the arguments of shell commands that Headrace prints for an operator to copy and paste. */

/** Single quotes and backslashes are escaped outside of the quotes, because fish interprets backslashes even inside quotes. */
export function shellWord(text: string): string {
  return /^[\w./-][\w@+=:,./-]*$/.test(text) ? text : `'${text.replace(/['\\]/g, "'\\$&'")}'`
}

/** Quotes the last argument, and puts `--` before it if it looks like a flag. For example, the id of a saga may be `--all`. */
export function shellOperand(text: string): string {
  return `${text.startsWith('-') ? '-- ' : ''}${shellWord(text)}`
}
