module retcd.test/chains

go 1.27.0
