/** Words for a command that Headrace prints, and that an operator pastes into a shell. */

/** One word, whatever the text. A backslash stands outside of the quotes too, because fish reads it within them. */
export function shellWord(text: string): string {
  return /^[\w./-][\w@+=:,./-]*$/.test(text) ? text : `'${text.replace(/['\\]/g, "'\\$&'")}'`
}

/** The last word of a command, which must not be taken for a flag: the id of a saga may be `--all`. */
export function shellOperand(text: string): string {
  return `${text.startsWith('-') ? '-- ' : ''}${shellWord(text)}`
}
