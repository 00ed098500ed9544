import { describe, expect, test } from 'vitest'
import { sources } from './tree.ts'

/** Forbidden ways to convert a thrown value to text. For some thrown values, each of them produces an empty message or throws. */
const forbiddenPatterns = [
  /\bString\((?:error|cause|thrown)\)/,
  /\$\{(?:error|cause|thrown)\}/,
  /\bas (?:Error|NodeJS\.ErrnoException)\b[^()]*\)\??\.message\b/,
  /\bmessage\b[^=]*\} = (?:error|cause|thrown) as\b/,
  /\binstanceof Error\b.*\.message\b/,
  /!\((?:error|cause|thrown) instanceof Error\)/,
]

describe('a thrown value', () => {
  test('is converted to a message only by errorMessage in src/std/errors/thrown-values.ts', () => {
    const found = sources()
      .filter(({ name }) => !name.endsWith('conformance.ts'))
      .flatMap(({ name, text }) =>
        text
          .split('\n')
          .flatMap((line, at) => (forbiddenPatterns.some((pattern) => pattern.test(line)) ? [`${name}:${at + 1}: ${line.trim()}`] : [])),
      )
    expect(found).toEqual([])
  })
})
