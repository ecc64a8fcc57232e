module retcd.test/chains

go 1.26
