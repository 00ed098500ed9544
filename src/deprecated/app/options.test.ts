import { describe, expect, it } from 'vitest'
import { deprecationsOf, environmentName, resolveOptions } from '../../app/options.ts'
import { withoutOldFlags } from '../cli/flags.ts'

describe.each([
  ['queueWaitMsMax', 'expectedWaitMsMax'],
  ['queuedBytesMax', 'waitingBytesMax'],
  ['queuedCommandsMax', 'waitingCommandsMax'],
  ['windowBytesMax', 'memoryBytesMax'],
  ['windowCommandsMax', 'memoryCommandsMax'],
  ['partitions', 'queuePartitions'],
] as const)('the deprecated option %s', (old, now) => {
  const [oldVariable, variable] = [environmentName(old), environmentName(now)]

  it(`sets ${now} from code and from the environment, with a warning that contains the new name`, () => {
    expect(resolveOptions({ [old]: 2048 }, {})).toEqual(resolveOptions({ [now]: 2048 }, {}))
    expect(resolveOptions({}, { [oldVariable]: '2048', [variable]: '' })[now]).toBe(2048)
    expect(deprecationsOf({ [old]: 2048 }, { [oldVariable]: '2048' })).toEqual([
      expect.stringMatching(`^${old} .* ${now}\\.$`),
      expect.stringMatching(`^${oldVariable} .* ${variable}\\.$`),
    ])
  })

  it('has the same precedence as the new name: code overrides the environment', () => {
    expect(resolveOptions({ [old]: 2048 }, { [variable]: '4096' })[now]).toBe(2048)
    expect(resolveOptions({ [now]: 2048 }, { [oldVariable]: '4096' })[now]).toBe(2048)
  })

  it('is refused together with the new name if the values differ, and accepted if they are equal', () => {
    expect(() => resolveOptions({ [old]: 2048, [now]: 4096 }, {})).toThrow(`is the old name of ${now}, and their values differ`)
    expect(() => resolveOptions({}, { [oldVariable]: '2048', [variable]: '4096' })).toThrow(`Remove ${oldVariable}.`)
    expect(() => withoutOldFlags({ [old]: 2048, [now]: 4096 }, {})).toThrow(/^--.* is the old name of --/)
    expect(resolveOptions({ [old]: 2048, [now]: 2048 }, {})[now]).toBe(2048)
  })

  it('is ignored in the environment if a flag sets the new option', () => {
    const environment = { [oldVariable]: '2048' }
    withoutOldFlags({ [now]: 4096 }, environment)
    expect(environment).toEqual({})
  })
})

it('the deprecated option lanes has no effect, and causes a warning that says so', () => {
  expect(resolveOptions({ lanes: 4 }, { HEADRACE_LANES: '2' })).toEqual(resolveOptions({}, {}))
  expect(deprecationsOf({ lanes: 4 }, {})).toEqual([expect.stringMatching(/^lanes .* no longer has any effect/)])
})

it('an app that uses no deprecated names gets no warnings', () => {
  expect(deprecationsOf({ memoryBytesMax: 2048 }, { HEADRACE_LANES: '' })).toEqual([])
})
