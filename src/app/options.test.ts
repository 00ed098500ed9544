import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { HeadraceError } from '../std/errors/errors.ts'
import { edgeTable, serverTable } from './http-limits.ts'
import { environmentName, type LimitName, type Limits, limitTable, resolveOptions } from './options.ts'

function refusal(action: () => unknown): HeadraceError {
  try {
    action()
  } catch (error) {
    if (HeadraceError.is(error)) return error
    throw error
  }
  throw new Error('It was not refused.')
}

const names = Object.keys(limitTable) as LimitName[]
/** Some limits are validated against a second limit. These values for the second limit let the first limit use its whole range. */
const partners: Partial<Record<LimitName, Partial<Limits>>> = {
  memoryCommandsMax: { batchCommandsMax: 1 },
  batchCommandsMax: { memoryCommandsMax: limitTable.memoryCommandsMax.max },
  retryBaseMs: { retryMaxMs: limitTable.retryMaxMs.max },
  retryMaxMs: { retryBaseMs: 1 },
}

describe('the options of an app', () => {
  it('have defaults that are within their bounds and consistent with each other', () => {
    const options = resolveOptions({}, {})
    for (const name of names) {
      const { min, max, default: defaultValue } = limitTable[name]
      expect(options[name]).toBe(defaultValue)
      expect(defaultValue).toBeGreaterThanOrEqual(min)
      expect(defaultValue).toBeLessThanOrEqual(max)
    }
    expect(options.dataDir).toBe('data')
    expect(Object.isFrozen(options)).toBe(true)
  })

  it('are each explained in a sentence', () => {
    for (const name of names) expect(limitTable[name].about).toMatch(/^[A-Z].*\.$/)
  })

  it.each(names)('accept %s at its bounds and refuse values outside them, from code and from the environment', (name) => {
    const { min, max } = limitTable[name]
    const partner = partners[name] ?? {}
    for (const value of [min, max]) {
      expect(resolveOptions({ ...partner, [name]: value }, {})[name]).toBe(value)
      expect(resolveOptions(partner, { [environmentName(name)]: String(value) })[name]).toBe(value)
    }
    for (const value of [min - 1, max + 1, 1.5, Number.NaN, '5', true, {}]) {
      const refused = refusal(() => resolveOptions({ [name]: value } as never, {}))
      expect(refused.code).toBe('option-invalid')
      expect(refused.message).toContain(name)
    }
    for (const text of [String(min - 1), 'many', '1.5', '0x']) {
      const refused = refusal(() => resolveOptions({}, { [environmentName(name)]: text }))
      expect(refused.code).toBe('option-invalid')
      expect(refused.message).toContain(environmentName(name))
    }
  })

  it('come from code first, then from the environment, then from the default', () => {
    const environment = { HEADRACE_BATCH_COMMANDS_MAX: '7', HEADRACE_BATCH_RETRIES_MAX: '' }
    expect(resolveOptions({ batchCommandsMax: 9 }, environment).batchCommandsMax).toBe(9)
    expect(resolveOptions({}, environment).batchCommandsMax).toBe(7)
    expect(resolveOptions({}, environment).batchRetriesMax).toBe(8)
    expect(resolveOptions({ dataDir: 'here' }, { HEADRACE_DATA_DIR: 'there' }).dataDir).toBe('here')
    expect(resolveOptions({}, { HEADRACE_DATA_DIR: 'there' }).dataDir).toBe('there')
  })

  it('have distinct, upper-case environment variable names', () => {
    expect(environmentName('batchCommandsMax')).toBe('HEADRACE_BATCH_COMMANDS_MAX')
    expect(environmentName('dataDir')).toBe('HEADRACE_DATA_DIR')
    expect(new Set(names.map(environmentName)).size).toBe(names.length)
  })

  it('are refused if they are unknown, and the error suggests the nearest known name', async () => {
    await fc.assert(
      fc.property(fc.constantFrom(...names), fc.nat(), (name, at) => {
        const place = at % name.length
        const slip = name.slice(0, place) + name.slice(place + 1)
        if (slip in limitTable) return
        const refused = refusal(() => resolveOptions({ [slip]: 1 } as never, {}))
        expect(refused.code).toBe('option-unknown')
        expect(refused.message).toContain('did you mean')
        expect(refused.details?.['option']).toBe(slip)
      }),
    )
    expect(refusal(() => resolveOptions({ zzz: 1 } as never, {})).message).not.toContain('did you mean')
  })

  it('are refused if they contradict each other', () => {
    expect(refusal(() => resolveOptions({ memoryCommandsMax: 16, batchCommandsMax: 17 }, {})).message).toContain('memoryCommandsMax')
    expect(refusal(() => resolveOptions({ retryBaseMs: 100, retryMaxMs: 99 }, {})).message).toContain('retryMaxMs')
  })

  it('require dataDir to be a valid path', () => {
    for (const dataDir of ['', 'a\0b', 7])
      expect(refusal(() => resolveOptions({ dataDir: dataDir as string }, {})).code).toBe('option-invalid')
  })
})

describe('an unknown environment variable', () => {
  const variables = Object.keys({ ...limitTable, ...edgeTable, ...serverTable }).map(environmentName)

  it.each([
    ['HEADRACE_BATCH_COMMAND_MAX', 'HEADRACE_BATCH_COMMANDS_MAX'],
    ['HEADRACE_HANDLE_TIMEOUT_MS', 'HEADRACE_HANDLER_TIMEOUT_MS'],
    ['HEADRACE_BODY_BYTES', 'HEADRACE_BODY_BYTES_MAX'],
    ['HEADRACE_PARTITIONS', 'HEADRACE_QUEUE_PARTITIONS'],
  ])('%s is refused, and the error names %s', (variable, meant) => {
    expect(refusal(() => resolveOptions({}, { [variable]: '64' }))).toMatchObject({
      code: 'option-unknown',
      message: expect.stringContaining(`The most similar name is ${meant}.`),
      details: { option: variable },
    })
  })

  it.each([
    'HEADRACE_MAX_CONNECTIONS',
    'HEADRACE_QUEUE_WAIT_MS_MAX',
    'HEADRACE_QUEUED_BYTES_MAX',
    'HEADRACE_QUEUED_COMMANDS_MAX',
    'HEADRACE_WINDOW_BYTES_MAX',
    'HEADRACE_WINDOW_COMMANDS_MAX',
    'HEADRACE_BULK_RETRY_MS',
  ])('%s is refused, unless it is empty', (variable) => {
    expect(refusal(() => resolveOptions({}, { [variable]: '64' })).code).toBe('option-unknown')
    expect(resolveOptions({}, { [variable]: '' })).toEqual(resolveOptions({}, {}))
  })

  it('is refused if it has the ending of any limit except a port', () => {
    for (const variable of variables.filter((each) => !each.endsWith('_PORT')))
      expect(() => resolveOptions({}, { [variable.replace('_', '_OTHER_')]: '64' }), variable).toThrow('names no limit')
  })

  it.each([
    'HEADRACE_URL',
    'HEADRACE_MS_URL',
    'HEADRACE_SEED',
    'HEADRACE_OPERATIONS_PORT',
    'HEADRACE_SERVICE_HOST',
    'HEADRACE_SERVICE_PORT',
    'HEADRACE_SERVICE_PORT_MS',
    'HEADRACE_MAX_SERVICE_HOST',
    'HEADRACE_PORT_8080_TCP',
    'HEADRACE_PORT_8080_TCP_PORT',
    'HEADRACE_MAX_PORT_8080_TCP',
    'OTHER_TIMEOUT_MS',
  ])('%s is ignored', (variable) => {
    expect(resolveOptions({}, { [variable]: '8080' })).toEqual(resolveOptions({}, {}))
  })

  it('is not confused with a limit of the routes or the server, which an app does not read', () => {
    const environment = Object.fromEntries(Object.keys({ ...edgeTable, ...serverTable }).map((name) => [environmentName(name), '64']))
    expect(resolveOptions({}, environment)).toEqual(resolveOptions({}, {}))
  })
})
