/**
 * Loads the SQLite package synchronously, which an ES module cannot do on demand. Bundlers and file tracers recognise
 * this `require`, whereas they would overlook a call of `createRequire`.
 */
exports.requireLibrary = () => require('@photostructure/sqlite')
