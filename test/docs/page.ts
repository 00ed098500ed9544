/**
 * Extracts the TypeScript code of a documentation page as runnable programs.
 *
 * - All ```ts blocks of a page form one program, from top to bottom. A later block can use the declarations of an
 *   earlier block, and may repeat its imports.
 * - A block that begins with a file name in a comment (`// app.ts`) is a separate file, which the other blocks can
 *   import.
 * - In `console.log(…) // text`, the comment is the expected output.
 *
 * Line numbers are preserved, so an error refers to the correct line of the page.
 */
export interface Program {
  readonly file: string
  readonly text: string
  /** The lines that the program is expected to print, according to the page. */
  readonly prints: readonly string[]
}

const opening = /^```ts\s*$/
const closing = /^```\s*$/
const fileName = /^\/\/ ([\w-]+\.ts)\b/
const printed = /\bconsole\.log\(.*\).*?\/\/ (.+)$/

export function programsOf(markdown: string): Program[] {
  const lines = markdown.split('\n')
  const files = new Map<string, string[]>()
  let file: string | null = null
  lines.forEach((line, at) => {
    if (file === null) {
      if (opening.test(line)) file = fileName.exec(lines[at + 1] ?? '')?.[1] ?? 'page.ts'
    } else if (closing.test(line)) {
      file = null
    } else {
      const text = files.get(file) ?? lines.map(() => '')
      text[at] = line
      files.set(file, text)
    }
  })
  return [...files].map(([name, text]) => ({
    file: name,
    text: withoutRepeatedImports(text).join('\n'),
    prints: text.flatMap((line) => printed.exec(line)?.[1] ?? []),
  }))
}

/**
 * Removes repeated imports. Code blocks repeat imports for people who start reading in the middle of a page, but a
 * program may import each name only once.
 */
function withoutRepeatedImports(lines: readonly string[]): string[] {
  const seen = new Set<string>()
  return lines.map((line) => {
    const [, names, from] = /^import \{ (.+) \} (from .+)$/.exec(line) ?? []
    if (names === undefined) return line
    const fresh = names.split(', ').filter((name) => !seen.has(name))
    for (const name of fresh) seen.add(name)
    return fresh.length === 0 ? '' : `import { ${fresh.join(', ')} } ${from}`
  })
}
