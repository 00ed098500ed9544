/**
 * Returns the console's built files by name (see scripts/build-console.mjs). They are one JSON file, so that a bundler
 * copies them into a bundled app. The path is the same from `src` and from `dist`.
 */
exports.consoleFiles = () => require('../../../dist/console/files.json')
