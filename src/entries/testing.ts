/** `headrace/testing`: an app in a test, without a server, a port or a folder of its own. */
export { createTestApp, type TestApp, type TestAppOptions, type TestEvent } from '../testing/test-app.ts'

export * from '../deprecated/testing/exports.ts'
