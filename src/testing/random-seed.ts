/**
 * The seed of all randomness in tests: property tests, generated loads and the choice of sampled cases.
 * `vitest.config.ts` derives HEADRACE_SEED from the commit's hash, unless the variable is already set.
 */
export const testSeed = Number(process.env['HEADRACE_SEED'] ?? 1)
