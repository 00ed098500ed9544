/** `headrace/testing`: runs an app inside a test. The test does not have to set up a server, a port or a data directory. */
export { createTestApp, type TestApp, type TestAppOptions, type TestEvent } from '../tools/testing/test-app.ts'
