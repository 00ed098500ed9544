import { describe, expect, it } from 'vitest'
import { checkOrchestratorOptions, orchestratorLimitTable } from './options.ts'

describe('the options of an orchestrator', () => {
  it('have defaults within their bounds, and refuse values outside those bounds', () => {
    const baseOptions = { deployment: 'test', runs: [] }
    expect(checkOrchestratorOptions(baseOptions)).toMatchObject({ runsMax: 100, leaseMs: 5_000 })
    for (const [name, { default: value, min, max }] of Object.entries(orchestratorLimitTable)) {
      expect(min <= value && value <= max, name).toBe(true)
      for (const wrong of [min - 1, max + 1, 1.5, '1'])
        expect(() => checkOrchestratorOptions({ ...baseOptions, [name]: wrong }), name).toThrow(name)
    }
  })
})
