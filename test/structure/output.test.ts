import { describe, expect, test } from 'vitest'
import { sources } from './tree.ts'

const filesWith = (pattern: RegExp): string[] =>
  sources()
    .flatMap(({ name, text }) => (pattern.test(text) ? [name] : []))
    .sort()

describe('untrusted text', () => {
  test('reaches the terminal only through files that escape it', () => {
    expect(filesWith(/\b(?:stdout|stderr)\.write\(|^\s*console\.\w+\(/m)).toEqual([
      'src/process/uncaught-errors.ts',
      // This file writes to the terminal only to clear the screen.
      'src/tools/cli/queue/list.ts',
      'src/tools/cli/shell/progress.ts',
      'src/tools/cli/shell/terminal.ts',
    ])
  })

  test('is escaped in process warnings', () => {
    // The warning in this file is one of Headrace's own error objects, and contains no untrusted text.
    expect(filesWith(/\bemitWarning\((?!.*\bescapeForDisplay\()/)).toEqual(['src/connections/transaction-scoped-client.ts'])
  })
})
