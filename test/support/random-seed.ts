/** The seed of all randomness in tests, such as property tests and generated loads. It is 1 unless HEADRACE_SEED is set. */
export const testSeed = Number(process.env['HEADRACE_SEED'] || 1)
