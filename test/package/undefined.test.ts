/**
 * Tests that an option set to `undefined` is treated as omitted, even in code that merges options or checks which
 * option names are present.
 */
import { expect, test } from 'vitest'
import { defineApp } from '../../src/index.ts'
import { createHttpClient, httpStep } from '../../src/transaction/index.ts'
import { afterTest } from '../support/apps.ts'

test('a topic of events has its defaults', () => {
  const topic = { partitions: undefined, groups: undefined, messagesMax: undefined }
  expect(() => defineApp({ name: 'a', commands: [], events: { topics: { a: topic }, queue: undefined } })).not.toThrow()
})

test('a step over HTTP that is not final sends its undo', () => {
  const http = createHttpClient({ allow: ['http://a.example'] })
  afterTest(() => http.close())
  const request = () => ({ url: 'http://a.example' })
  expect(httpStep(http, { do: request, undo: request, final: undefined }).undo).not.toBe(request)
})
