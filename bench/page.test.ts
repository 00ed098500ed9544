import { readdirSync, readFileSync } from 'node:fs'
import { expect, test } from 'vitest'

const page = readFileSync(new URL('../docs/reference/benchmarks.md', import.meta.url), 'utf8')

test('the benchmarks page has at most 2,000 words, including its tables', () => {
  expect(page.trim().split(/\s+/).length).toBeLessThanOrEqual(2_000)
})

test('the benchmarks page names the command of each benchmark that has figures, and no other', () => {
  const names = readdirSync(import.meta.dirname).flatMap((file) => /^(?!builds)(.+)\.bench\.ts$/.exec(file)?.[1] ?? [])
  const named = new Set([...page.matchAll(/npm run bench -- ([a-z]+)/g)].map(([, name]) => name))
  expect([...named].sort()).toEqual(names.sort())
})
