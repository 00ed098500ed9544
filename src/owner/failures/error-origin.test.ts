import { join } from 'node:path'
import { expect, it } from 'vitest'
import { originOf } from './error-origin.ts'

it("names the class, three causes and five frames of the app's own code", () => {
  const foreign = ['x (node:internal/a:1:1)', 'async Promise.all (index 0)', 'y (/app/node_modules/pg/a.js:1:1)', `${import.meta.url}:1:1`]
  const own = [1, 2, 3, 4, 5, 6].map((line) => `pay (${join(process.cwd(), 'app.ts')}:${line}:1)`)
  const error = new TypeError('no')
  Object.assign(error, { cause: error, stack: ['TypeError: no', ...foreign, ...own].join('\n    at ') })

  expect(originOf(error)?.split('\n')).toEqual([
    'TypeError',
    ...Array.from({ length: 3 }, () => 'Caused by TypeError: no'),
    ...[1, 2, 3, 4, 5].map((line) => `at pay (app.ts:${line}:1)`),
  ])
  expect(originOf('text')).toBeNull()
})
