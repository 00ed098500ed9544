/**
 * A test that expects a phrase to be absent can never fail once that phrase has been reworded. This file therefore
 * checks that each such phrase still exists.
 */
import { expect, test } from 'vitest'
import { filesOf, sources } from './tree.ts'

/** Phrases that other programs print, and that therefore do not occur in our source. */
const foreign = ['No overload']

const negation = /\.not\.(?:toContain|toMatch|toThrow|stringContaining)\((['"])(.+?)\1\)/g
const withoutComments = (text: string): string => text.replace(/^\s*(?:\/\/|\/?\*).*/gm, '')

test('a phrase or metric that a test expects to be absent occurs in the source, or elsewhere in that test file', () => {
  const source = sources()
    .map(({ text }) => withoutComments(text))
    .join('\n')
  const expectedAbsent = ['src', 'test', 'bench', 'examples']
    .flatMap(filesOf)
    .flatMap((file) =>
      [...file.text.matchAll(negation)]
        .map(([, , phrase = '']) => ({ ...file, phrase: /^headrace_\w+/.exec(phrase)?.[0] ?? phrase }))
        .filter(({ phrase }) => / |^headrace_/.test(phrase) && !foreign.includes(phrase)),
    )
  expect(expectedAbsent.length).toBeGreaterThan(0)
  const gone = expectedAbsent.filter(({ text, phrase }) => !source.includes(phrase) && !text.replace(negation, '').includes(phrase))
  expect(gone.map(({ name, phrase }) => `${name}: ${phrase}`)).toEqual([])
})
