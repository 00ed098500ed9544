/**
 * Tests that an option set to `undefined` is treated as omitted, even in code that merges options or checks which
 * option names are present.
 */
import { expect, test } from 'vitest'
import { defineApp } from '../../src/entries/index.ts'
import { createHttpClient, httpStep } from '../../src/components/transaction/index.ts'
import { afterTest } from '../support/apps.ts'

test('an event topic uses the defaults for options that are undefined', () => {
  const topic = { partitions: undefined, groups: undefined, messagesMax: undefined }
  expect(() => defineApp({ name: 'a', commands: [], events: { topics: { a: topic }, queue: undefined } })).not.toThrow()
})

test('an HTTP saga step with final: undefined is not final, and sends its undo request', () => {
  const http = createHttpClient({ allow: ['http://a.example'] })
  afterTest(() => http.close())
  const request = () => ({ url: 'http://a.example' })
  expect(httpStep(http, { do: request, undo: request, final: undefined }).undo).not.toBe(request)
})
